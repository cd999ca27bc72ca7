/** Examines the member that answers, and says what its state means for the guarantees. */
import type { Backend, Diagnostic } from '../../contract.ts'
import { advice, error, latency, ok, rights } from '../shared/diagnostics.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import type { EtcdClient } from './client.ts'
import { MixedClustersError } from './cluster-id.ts'

/**
 * The first patch without known defects that concern locks, by minor version of etcd 3. Older ones can give out smaller fences after a crash
 * (etcd-io/etcd#17864), and answer or tell a watch too late that a lock was lost (#15247, #18089, #20418, #20813).
 */
const MENDED: Readonly<Record<number, number>> = { 4: 42, 5: 28, 6: 9 }

export async function diagnose(
  client: EtcdClient,
  backend: Backend,
): Promise<readonly Diagnostic[]> {
  try {
    // The first call also connects, which is no part of the latency.
    await client.call('Status', {})
  } catch (cause) {
    if (cause instanceof MixedClustersError) return [error('setup', cause.message)]
    throw cause
  }
  const sentAt = realRuntime.monotonicMs()
  const { version, leader, errors } = await client.call('Status', {})
  return [
    latency(realRuntime.monotonicMs() - sentAt),
    versionOf(version),
    leader === 0n
      ? error(
          'leader',
          'this member knows no leader, so no lock can be granted or renewed through it',
        )
      : ok('leader', 'this member knows the leader'),
    ...errors.map((text) => error('alarm', `${text}${advised(text)}`)),
    await rights(backend),
  ]
}

export function versionOf(version: string): Diagnostic {
  const [major = 0, minor = 0, patch = 0] = version.split(/[.-]/).map(Number)
  if (major < 3 || (major === 3 && minor < 4))
    return error('version', `version ${version} is too old; upgrade to 3.4 or later`)
  const mended = MENDED[minor]
  return major > 3 || mended === undefined || patch >= mended
    ? ok('version', `version ${version}`)
    : advice(
        'version',
        `version ${version} has defects that concern locks; upgrade to 3.${minor}.${mended} or later`,
      )
}

function advised(alarm: string): string {
  if (alarm.includes('NOSPACE'))
    return ': the store is full, so no new lock is granted; compact and defragment it'
  return alarm.includes('CORRUPT')
    ? ': the members disagree about the data; do not use this cluster before it is repaired'
    : ''
}
