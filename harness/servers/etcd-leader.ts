/** Finds the leader of an etcd cluster. */
import { EtcdClient } from '../../src/backends/etcd/index.ts'
import { eventually } from '../clocks/host-clock.ts'
import type { Etcd } from './etcd.ts'

/** The index of the leader. Waits until there is one. */
export async function leaderOf(etcd: Etcd): Promise<number> {
  let leader = -1
  await eventually(async () => (leader = await leaderNow(etcd)) >= 0, 'a leader')
  return leader
}

async function leaderNow({ members }: Etcd): Promise<number> {
  const says = await Promise.all(
    members.map(async ({ endpoint }, index) => {
      const client = new EtcdClient({ endpoints: [endpoint] })
      try {
        const { header, leader } = await client.call('Status', {})
        return header!.memberId === leader ? index : -1
      } catch {
        return -1
      } finally {
        client.close()
      }
    }),
  )
  return says.findLast((place) => place >= 0) ?? -1
}
