/** States that a server or a proxy leaves by itself are outages, which a `wait` outlasts. */

import { createCluster } from 'redis5'
import { expect, test } from 'vitest'
import { toRedisBackendError } from '../../../src/backends/redis/errors.ts'
import { createBackendForUrl } from '../../../src/connect/connect.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { bindCommands, createRequest } from '../../harness/helpers/commands.ts'
import { acquireDuringOutage } from '../../harness/helpers/outage.ts'
import { ClusterGroup, sendCommand } from '../../harness/servers/redis-groups.ts'

const cluster = closeAfterFile(await ClusterGroup.start({ downMs: 5000 }))

test('with node-redis 5, a wait outlasts two nodes that redirect a slot to each other', async () => {
  const key = 'holdfast:{lock:disputed}'
  const owner = await cluster.primaryOf(key)
  const otherPort = (await cluster.primaryPorts()).find((port) => port !== owner.port)!
  const slot = String(await sendCommand(owner.port, 'CLUSTER', 'KEYSLOT', key))
  const otherId = String(await sendCommand(otherPort, 'CLUSTER', 'MYID'))
  const settle = (): Promise<unknown> =>
    sendCommand(owner.port, 'CLUSTER', 'SETSLOT', slot, 'STABLE')
  const rootNodes = cluster.servers.map(({ url }) => ({ url }))
  // The driver gives up after an ASK with one of these limits, and after a MOVED with the other.
  const clients = [2, 3].map((maxCommandRedirections) =>
    closeAfterTest(
      connect(createCluster({ rootNodes, maxCommandRedirections }), { requestTimeoutMs: 20_000 }),
    ),
  )
  for (const locks of clients) {
    // The owner gives up the slot before the other node has taken it. Then its ASK gets a MOVED.
    await sendCommand(owner.port, 'CLUSTER', 'SETSLOT', slot, 'MIGRATING', otherId)
    const lease = await acquireDuringOutage(locks, 'disputed', settle)
    expect(await lease.release()).toBe('released')
  }
})

test('in a migrating slot, a script that needs a key that it has deleted reports an outage', async () => {
  const backend = closeAfterTest(createBackendForUrl(cluster.url))
  const { acquire } = bindCommands(backend)
  const [holder, waiter] = [createRequest('lock:moving'), createRequest('lock:moving')]
  for (const request of [holder, waiter]) await acquire(request)
  await cluster.migrate('holdfast:{lock:moving}', async () => {
    const results = await Promise.allSettled(
      backend.execute([
        { op: 'release', ref: waiter, retainMs: 0 },
        { op: 'release', ref: holder, retainMs: 0 },
        { op: 'acquire', request: createRequest('lock:moving') },
        // The queue was empty in between, so the server has deleted the keys for waiters.
        { op: 'acquire', request: createRequest('lock:moving') },
      ]),
    )
    expect(results[3]).toMatchObject({ reason: { code: 'UNAVAILABLE' } })
  })
})

test.each([
  // A script that the server has stopped.
  'ERR Script attempted to access a slot not served',
  'ERR Script attempted to execute a command while the cluster is down',
  "ERR Unable to execute command 'del' in script because undeclared keys were accessed during rehashing of the slot",
  'ERR Script killed by user with SCRIPT KILL.',
  // A Valkey replica, for a connection that has asked for redirects.
  'REDIRECT 10.0.0.1:6379',
  // twemproxy, for a shard that it has lost.
  'ERR Broken pipe',
  'ERR Host is down',
  'ERR No route to host',
  'ERR Network is unreachable',
  'ERR Software caused connection abort',
])('%s is an outage', (reply) => {
  expect(toRedisBackendError(new Error(reply)).code).toBe('UNAVAILABLE')
})
