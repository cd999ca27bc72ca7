/** Outages in which the server is silent: the order of the waiters, and the caller's error. */

import { setTimeout as sleep } from 'node:timers/promises'
import { expect, test } from 'vitest'
import { connect } from '../../../src/index.ts'
import { eventually } from '../../harness/clocks/host-clock.ts'
import { BACKEND_SERVERS } from '../../harness/helpers/backend-servers.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'

const WAITER_COUNT = 6
/** Longer than a waiter's TTL of 6 s. */
const OUTAGE_MS = 9000

// A file has no server, etcd expires the leases of waiters by itself, and MongoDB's driver bypasses
// a proxy.
const servers = BACKEND_SERVERS.filter(([kind]) => ['redis', 'postgres', 'mysql'].includes(kind))

test.for(servers)('%s: an outage does not change the order', async ([, start]) => {
  const server = closeAfterTest(await start())
  const url = new URL(server.url)
  const proxy = closeAfterTest(await TcpProxy.start(Number(url.port)))
  url.port = String(proxy.port)
  const observer = closeAfterTest(connect(server.url))
  const holder = await closeAfterTest(connect(server.url)).acquire('till', { ttl: '10m' })
  const isWaiting = async (count: number): Promise<boolean> =>
    (await observer.admin.inspect('till'))?.waiterCount === count
  const served: number[] = []
  const runs: Promise<unknown>[] = []
  for (let position = 1; position <= WAITER_COUNT; position += 1) {
    const locks = closeAfterTest(connect(url.href))
    runs.push(locks.run('till', { wait: '5m' }, () => void served.push(position)))
    await eventually(() => isWaiting(position), 'the next waiter')
  }
  proxy.blackhole()
  await sleep(OUTAGE_MS)
  proxy.reset()
  proxy.heal()
  // Each waiter renews at least every 2 s.
  await sleep(5000)
  await eventually(() => isWaiting(WAITER_COUNT), 'the whole queue')
  await holder.release()
  await Promise.all(runs)
  expect(served).toEqual([1, 2, 3, 4, 5, 6])
})

test.for(BACKEND_SERVERS.filter(([kind]) => kind !== 'file'))(
  '%s: a connection that the client resets is reported as a timeout, without a guess',
  async ([kind, start]) => {
    const url = new URL(closeAfterTest(await start()).url)
    const proxy = closeAfterTest(await TcpProxy.start(Number(url.port)))
    url.port = String(proxy.port)
    proxy.blackhole()
    const acquiring = closeAfterTest(connect(url.href)).acquire('till')
    const { message, cause } = (await acquiring.catch((error: unknown) => error)) as Error
    // On a busy machine, the caller's own timeout can come before the reset.
    if (cause === undefined) expect(message).toContain('did not respond within')
    else expect(cause).toMatchObject({ message: `${kind}: the server did not reply` })
  },
)
