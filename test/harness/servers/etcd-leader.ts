/** Finds the leader of an etcd cluster. */

import { EtcdClient } from '../../../src/backends/etcd/grpc/client.ts'
import { eventually } from '../clocks/host-clock.ts'
import type { Etcd } from './etcd.ts'

/** The index of the leader. Waits until there is one. */
export async function waitForLeader(etcd: Etcd): Promise<number> {
  let leader = -1
  await eventually(async () => (leader = await findLeader(etcd)) >= 0, 'a leader')
  return leader
}

async function findLeader({ members }: Etcd): Promise<number> {
  const indexes = await Promise.all(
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
  return indexes.findLast((place) => place >= 0) ?? -1
}
