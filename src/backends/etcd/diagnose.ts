/** Checks the connected etcd member for conditions that weaken the locking guarantees. */
import type { Backend, Diagnostic } from '../../contract.ts'
import {
  warningDiagnostic,
  errorDiagnostic,
  diagnoseLatency,
  okDiagnostic,
  diagnoseWithTrialLock,
} from '../shared/diagnostics.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import type { EtcdClient } from './client.ts'
import { MixedClustersError } from './cluster-id.ts'

/**
 * The first patch release without known lock-related bugs, by minor version of etcd 3. Older
 * releases can issue smaller fencing tokens after a crash (etcd-io/etcd#17864), and can report a
 * lost lock too late, in a reply or a watch event (#15247, #18089, #20418, #20813).
 */
const MIN_SAFE_PATCH_BY_MINOR: Readonly<Record<number, number>> = { 4: 42, 5: 28, 6: 9 }

export async function diagnose(
  client: EtcdClient,
  backend: Backend,
): Promise<readonly Diagnostic[]> {
  try {
    // Warm up, so that the latency measurement excludes connection setup.
    await client.call('Status', {})
  } catch (cause) {
    if (cause instanceof MixedClustersError) return [errorDiagnostic('setup', cause.message)]
    throw cause
  }
  const sentAt = realRuntime.monotonicMs()
  const { version, leader, errors } = await client.call('Status', {})
  return [
    diagnoseLatency(realRuntime.monotonicMs() - sentAt),
    checkVersion(version),
    leader === 0n
      ? errorDiagnostic(
          'leader',
          'this member has no leader, so no lock can be granted or renewed through it',
        )
      : okDiagnostic('leader', 'this member has a leader'),
    ...errors.map((alarm) => errorDiagnostic('alarm', `${alarm}${formatAlarmAdvice(alarm)}`)),
    await diagnoseWithTrialLock(backend),
  ]
}

export function checkVersion(version: string): Diagnostic {
  const [major = 0, minor = 0, patch = 0] = version.split(/[.-]/).map(Number)
  if (major < 3 || (major === 3 && minor < 4))
    return errorDiagnostic('version', `version ${version} is too old; upgrade to 3.4 or later`)
  const safePatch = MIN_SAFE_PATCH_BY_MINOR[minor]
  return major > 3 || safePatch === undefined || patch >= safePatch
    ? okDiagnostic('version', `version ${version}`)
    : warningDiagnostic(
        'version',
        `version ${version} has known bugs that affect locks; upgrade to 3.${minor}.${safePatch} or later`,
      )
}

function formatAlarmAdvice(alarm: string): string {
  if (alarm.includes('NOSPACE'))
    return ': the store is full, so no new lock is granted; compact and defragment it'
  return alarm.includes('CORRUPT')
    ? ': the members have inconsistent data; do not use this cluster until it is repaired'
    : ''
}
