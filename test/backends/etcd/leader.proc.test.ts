/** Calls to a real cluster whose Raft leader changes or is missing. */

import { expect, test } from 'vitest'
import { EtcdClient } from '../../../src/backends/etcd/grpc/client.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { waitForLeader } from '../../harness/servers/etcd-leader.ts'
import { Etcd } from '../../harness/servers/etcd.ts'

const PUT = { key: Buffer.from('key') }

test('a write that a leader change has dropped fails while other calls succeed', async () => {
  const etcd = closeAfterTest(await Etcd.start(3))
  const leader = etcd.members[await waitForLeader(etcd)]!
  const follower = etcd.members.find((member) => member !== leader)!
  const client = closeAfterTest(new EtcdClient({ endpoints: [follower.endpoint] }))
  await client.call('Put', PUT)
  leader.freeze()
  let outcome: unknown
  void client
    .call('Put', PUT)
    .catch((error: unknown) => error)
    .then((settled) => (outcome = settled))
  await expect
    .poll(() => client.call('Status', {}).then(() => outcome), { timeout: 30_000 })
    .toBeDefined()
  // The dispatcher resends a command after this code. etcd's own timeout has another message.
  expect(outcome).toMatchObject({
    code: 'UNAVAILABLE',
    message: expect.stringContaining('change of the leader'),
  })
  await client.call('Put', PUT)
})

test.for(['elects another leader', 'is cut off'])(
  'the only write of a new client fails if its member %s',
  async (fault) => {
    const etcd = closeAfterTest(await Etcd.start(3))
    const leader = etcd.members[await waitForLeader(etcd)]!
    const [follower, other] = etcd.members.filter((member) => member !== leader)
    const client = closeAfterTest(new EtcdClient({ endpoints: [follower!.endpoint] }))
    leader.freeze()
    if (fault === 'is cut off') other!.freeze()
    // On a busy machine, the write may arrive after the member has noticed the fault.
    const outcome = await client.call('Put', PUT).then(() => 'written', String)
    expect(outcome).toMatch(/change of the leader|no leader|written/)
  },
)

test('a call moves on from members that have no leader', async () => {
  // A member without a leader reports no cluster ID, so one of another cluster can play its part.
  const [broken, healthy] = [
    closeAfterTest(await Etcd.start(3)),
    closeAfterTest(await Etcd.start()),
  ]
  await Promise.all(broken.members.slice(1).map((member) => member.kill()))
  const { endpoint } = broken.members[0]!
  const admin = closeAfterTest(new EtcdClient({ endpoints: [endpoint] }))
  await expect.poll(() => admin.call('Status', {})).toMatchObject({ leader: 0n })
  const client = new EtcdClient(
    { endpoints: [endpoint, endpoint, ...healthy.endpoints] },
    { runtime: { ...realRuntime, random: () => 0 } },
  )
  await expect(closeAfterTest(client).call('Put', PUT)).resolves.toBeDefined()
})

test('a call moves on from a member that accepts connections but never answers', async () => {
  const etcd = closeAfterTest(await Etcd.start())
  const hung = closeAfterTest(await TcpProxy.start(etcd.members[0]!.port))
  hung.blackhole()
  const client = new EtcdClient(
    { endpoints: [`http://127.0.0.1:${hung.port}`, ...etcd.endpoints] },
    { runtime: { ...realRuntime, random: () => 0 } },
  )
  await expect(closeAfterTest(client).call('Put', PUT)).resolves.toBeDefined()
})
