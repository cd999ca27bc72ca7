/** Nobody reaches the server for longer than a waiter keeps its place. Afterwards, all are served in the order in which they came. */
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, test } from 'vitest'
import { connect } from '../../src/index.ts'
import { eventually } from '../../harness/clocks/host-clock.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { BACKEND_SERVERS } from '../cli/helpers/servers.ts'
import { closeAfterTest } from '../helpers/cleanup.ts'

const WAITERS = 6
/** A place lasts for 6 s. */
const AWAY_MS = 9000

// A file has no server, etcd ends the leases of places by itself, and a client of MongoDB finds the way around a proxy.
const servers = BACKEND_SERVERS.filter(([kind]) => ['redis', 'postgres', 'mysql'].includes(kind))

test.for(servers)('%s: an outage does not change the order', async ([, start]) => {
  const server = closeAfterTest(await start())
  const url = new URL(server.url)
  const wire = closeAfterTest(await TcpProxy.start(Number(url.port)))
  url.port = String(wire.port)
  const looker = closeAfterTest(connect(server.url))
  const holder = await closeAfterTest(connect(server.url)).acquire('till', { ttl: '10m' })
  const isWaiting = async (count: number): Promise<boolean> =>
    (await looker.inspect('till'))?.waiterCount === count
  const served: number[] = []
  const turns: Promise<unknown>[] = []
  for (let place = 1; place <= WAITERS; place += 1) {
    const locks = closeAfterTest(connect(url.href))
    turns.push(locks.run('till', { wait: '5m' }, () => void served.push(place)))
    await eventually(() => isWaiting(place), 'the next waiter')
  }
  wire.blackhole()
  await sleep(AWAY_MS)
  wire.reset()
  wire.heal()
  // Each of them asks at least every 2 s.
  await sleep(5000)
  await eventually(() => isWaiting(WAITERS), 'the whole queue')
  await holder.release()
  await Promise.all(turns)
  expect(served).toEqual([1, 2, 3, 4, 5, 6])
})
