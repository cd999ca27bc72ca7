/** A client warns once of a server that can evict its locks. */
import { expect, test } from 'vitest'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { ClusterGroup, SentinelGroup, sendCommand } from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

const WARNING = expect.stringMatching(/HOLDFAST_EVICTION_POLICY.*set it to noeviction/) as string

function createClient(url: string) {
  const warnings: string[] = []
  const warn = (message: string): unknown => message.includes('EVICTION') && warnings.push(message)
  const locks = closeAfterTest(
    connect(url, { logger: { warn, debug() {} }, requestTimeoutMs: 20_000 }),
  )
  const runLock = (name = 'a'): Promise<void> => locks.run(name, { wait: '30s' }, () => {})
  return { use: runLock, warnings }
}

async function configure(
  { port }: RedisServer,
  policy = 'allkeys-lru',
  maxMemory = '1gb',
): Promise<void> {
  await sendCommand(port, 'CONFIG', 'SET', 'maxmemory', maxMemory)
  await sendCommand(port, 'CONFIG', 'SET', 'maxmemory-policy', policy)
}

test.each([
  ['allkeys-lru', '1gb', [WARNING]],
  ['volatile-lru', '1gb', [WARNING]],
  ['allkeys-lru', '0', []],
  ['noeviction', '1gb', []],
])('each client judges %s with maxmemory %s once', async (policy, maxMemory, expected) => {
  const server = closeAfterTest(await RedisServer.start())
  await configure(server, policy, maxMemory)
  for (const { use: runLock, warnings } of [createClient(server.url), createClient(server.url)]) {
    await runLock()
    expect(warnings).toEqual(expected)
    await sendCommand(server.port, 'CLIENT', 'KILL', 'TYPE', 'normal')
    await runLock()
    expect(warnings).toEqual(expected)
  }
})

test('a policy that is set later is reported', async () => {
  const server = closeAfterTest(await RedisServer.start())
  const { use: runLock, warnings } = createClient(server.url)
  await runLock()
  await configure(server)
  await expect.poll(() => runLock().then(() => warnings), { timeout: 20_000 }).toEqual([WARNING])
})

test('locks work without the permission to run INFO or CONFIG', async () => {
  const server = closeAfterTest(await RedisServer.start())
  await configure(server)
  await sendCommand(server.port, 'ACL', 'SETUSER', 'default', '-info', '-config')
  const { use: runLock, warnings } = createClient(server.url)
  await runLock()
  expect(warnings).toEqual([])
})

test('the new primary under sentinels is checked after a failover', async () => {
  const group = closeAfterTest(await SentinelGroup.start())
  const primary = await group.primary()
  for (const server of group.servers) if (server !== primary) await configure(server)
  const { use: runLock, warnings } = createClient(group.url)
  await runLock()
  await group.failOver()
  await runLock('b')
  expect(warnings).toEqual([WARNING])
})

test('each primary of a cluster is checked, and so is its successor', async () => {
  const group = closeAfterTest(await ClusterGroup.start())
  const useAllShards = async (runLock: (name: string) => Promise<void>): Promise<void> => {
    for (let index = 0; index < 20; index += 1) await runLock(`name-${index}`)
  }
  const ports = await group.primaryPorts()
  for (const server of group.servers.filter(({ port }) => ports.includes(port))) {
    await configure(server)
    const { use: runLock, warnings } = createClient(group.url)
    await useAllShards(runLock)
    expect(warnings).toEqual([WARNING])
    await configure(server, 'noeviction')
  }

  for (const server of group.servers) if (!ports.includes(server.port)) await configure(server)
  const { use: runLock, warnings } = createClient(group.url)
  await useAllShards(runLock)
  await group.failOver('any key')
  await useAllShards((name) => runLock(`new-${name}`))
  expect(warnings).toEqual([WARNING])
})
