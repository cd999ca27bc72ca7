/** Examines the member that answers, and says what its state means for the guarantees. */
import type { Backend, Finding } from '../../contract.ts'
import { advice, error, latency, ok, rights } from '../shared/findings.ts'
import { realRuntime } from '../../time/runtime.ts'
import type { EtcdClient } from './client.ts'

/**
 * The first patch without known defects that concern locks, by minor version of etcd 3. Older ones can give out smaller fences after a crash
 * (etcd-io/etcd#17864), and answer or tell a watch too late that a lock was lost (#15247, #18089, #20418, #20813).
 */
const MENDED: Readonly<Record<number, number>> = { 4: 42, 5: 28, 6: 9 }

/** A member that takes longer is left out of the comparison of cluster IDs. */
const MEMBER_TIMEOUT_MS = 2000

export async function diagnose(client: EtcdClient, backend: Backend): Promise<readonly Finding[]> {
  const sentAt = realRuntime.monotonicMs()
  const { version, leader, errors } = await client.call('Status', {})
  return [
    latency(realRuntime.monotonicMs() - sentAt),
    versionOf(version),
    leader === 0n
      ? error('leader', 'this member knows no leader, so no lock can be granted or renewed through it')
      : ok('leader', 'this member knows the leader'),
    ...errors.map((text) => error('alarm', `${text}${advised(text)}`)),
    ...(await compareClusterIds(client)),
    await rights(backend),
  ]
}

/** Each process picks one endpoint at random, so endpoints of different clusters do not share locks. */
async function compareClusterIds(client: EtcdClient): Promise<Finding[]> {
  const members = client.splitByEndpoint()
  const closeAll = (): void => members.forEach((member) => member.close())
  const timeout = realRuntime.after(MEMBER_TIMEOUT_MS, closeAll)
  const replies = await Promise.allSettled(members.map((member) => member.call('Status', {})))
  timeout.cancel()
  closeAll()
  const ids = new Set(replies.flatMap((reply) => (reply.status === 'fulfilled' ? [reply.value.header?.clusterId] : [])))
  const text = `the URL names members of ${ids.size} different clusters, and each can grant the same lock; list the members of one cluster`
  return ids.size > 1 ? [error('setup', text)] : []
}

export function versionOf(version: string): Finding {
  const [major = 0, minor = 0, patch = 0] = version.split(/[.-]/).map(Number)
  if (major < 3 || (major === 3 && minor < 4))
    return error('version', `version ${version} is too old; upgrade to 3.4 or later`)
  const mended = MENDED[minor]
  return major > 3 || mended === undefined || patch >= mended
    ? ok('version', `version ${version}`)
    : advice('version', `version ${version} has defects that concern locks; upgrade to 3.${minor}.${mended} or later`)
}

function advised(alarm: string): string {
  if (alarm.includes('NOSPACE')) return ': the store is full, so no new lock is granted; compact and defragment it'
  return alarm.includes('CORRUPT')
    ? ': the members disagree about the data; do not use this cluster before it is repaired'
    : ''
}
