/** The lock delay of real servers, under a test's fake timers and with a server clock that jumps. */

import { randomUUID } from 'node:crypto'
import { mock } from 'node:test'
import { setTimeout as realSleep } from 'node:timers/promises'
import { beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { createSharedRequest } from '../../../src/command.ts'
import { createBackendForUrl } from '../../../src/connect/connect.ts'
import { LOCK_DELAY_MS } from '../../../src/contract.ts'
import { HOUR_MS } from '../../../src/util/time-units.ts'
import { FakeClock } from '../../harness/clocks/fake-clock.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { queryMysql, queryPostgres } from '../../harness/servers/admin.ts'
import {
  DatabaseServer,
  MARIADB,
  POSTGRES,
  postgresStandby,
  withArgs,
  withFakeClock,
} from '../../harness/servers/database.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'
import { ReplicaGroup } from '../../harness/servers/redis-groups.ts'

/** Captured before any test fakes it. */
const sleep = realSleep

interface Deployment {
  readonly url: string
  /** Puts a new primary behind the URL. */
  failOver(): Promise<unknown>
}

const DEPLOYMENTS = {
  async redis(clock: FakeClock): Promise<Deployment> {
    const group = closeAfterTest(await ReplicaGroup.start(1, clock))
    const endpoint = closeAfterTest(await TcpProxy.start(group.primary.port))
    return {
      url: `redis://127.0.0.1:${endpoint.port}`,
      failOver: async () => endpoint.redirect((await group.failOver()).port),
    }
  },
  async postgres(clock: FakeClock): Promise<Deployment> {
    const primary = closeAfterTest(await DatabaseServer.start(POSTGRES))
    const endpoint = closeAfterTest(await TcpProxy.start(primary.port))
    const url = `postgres://test@127.0.0.1:${endpoint.port}/postgres`
    await open(url).acquire()
    const spec = withFakeClock(postgresStandby(primary.port), clock)
    const standby = closeAfterTest(await DatabaseServer.start(spec))
    const failOver = async (): Promise<void> => {
      await queryPostgres(standby.port, 'SELECT pg_promote()')
      endpoint.redirect(standby.port)
    }
    return { url, failOver }
  },
  async mysql(clock: FakeClock): Promise<Deployment> {
    const { server, url } = await startMysql(clock)
    return { url, failOver: () => queryMysql(server.port, 'SET GLOBAL server_id = 2') }
  },
}
const IS_MISSING = {
  redis: false,
  postgres: DatabaseServer.isMissing(POSTGRES),
  mysql: DatabaseServer.isMissing(MARIADB),
}

const FAKE_TIMERS = {
  Vitest() {
    vi.useFakeTimers()
    return { advance: (ms: number) => vi.advanceTimersByTime(ms), restore: vi.useRealTimers }
  },
  'node:test'() {
    mock.timers.enable({ apis: ['setTimeout', 'setInterval', 'Date'], now: Date.now() })
    return { advance: (ms: number) => mock.timers.tick(ms), restore: () => mock.timers.reset() }
  },
}

async function startMysql(clock: FakeClock, ...args: string[]) {
  const { server, url } = await startMariadb(withFakeClock(withArgs(MARIADB, ...args), clock))
  closeAfterTest(server)
  await open(url).acquire()
  return { server, url }
}

function open(url: string) {
  const backend = closeAfterTest(createBackendForUrl(url))
  let delayCount = 0
  const { promise: delayed, resolve } = Promise.withResolvers<void>()
  backend.subscribe((event) => {
    if (event.type !== 'new-server' || event.pendingEvidence || event.ageMs >= LOCK_DELAY_MS) return
    delayCount += 1
    resolve()
  })
  /** Waits out an outage but no delay, and returns how many delays the backend has started. */
  const acquire = async (): Promise<number> => {
    const request = createSharedRequest({ name: randomUUID(), ownerToken: randomUUID() }, 60_000)
    await vi.waitFor(() => backend.execute([{ op: 'acquire', request }])[0], { timeout: 30_000 })
    return delayCount
  }
  /** Like a process that exits during the delay. */
  const visit = (): Promise<number> => acquire().finally(() => backend.close())
  return { backend, delayed, acquire, visit }
}

/** Takes a lock like a command line program, which exits right after the delay. */
async function waitOutDelay(url: string): Promise<void> {
  const { backend, delayed } = open(url)
  const locks = connect(backend)
  await Promise.all([locks.run('a', () => {}), delayed])
  await locks.close()
}

describe.for(['redis', 'postgres', 'mysql'] as const)('%s', (kind) => {
  beforeEach(({ skip }) => skip(IS_MISSING[kind] || !FakeClock.isSupported))
  const setUp = async () => {
    const clock = closeAfterTest(FakeClock.create()!)
    return { clock, ...(await DEPLOYMENTS[kind](clock)) }
  }

  describe.for(['Vitest', 'node:test'] as const)('with the fake timers of %s', (runner) => {
    const setUpDelay = async () => {
      const { url, failOver } = await setUp()
      await failOver()
      const { backend, delayed } = open(url)
      const locks = closeAfterTest(connect(backend))
      const { advance, restore } = FAKE_TIMERS[runner]()
      onTestFinished(() => void restore())
      return { locks, delayed, advance }
    }

    test('the delay passes for every kind of caller', async () => {
      const { locks, delayed } = await setUpDelay()
      const served: number[] = []
      const waiters = [0, 1, 2].map((index) => locks.run('a', () => served.push(index)))
      const [lease, multi] = await Promise.all([
        locks.tryAcquire('b'),
        locks.run(['c', 'd'], () => 'ran'),
        delayed,
        ...waiters,
      ])
      expect([lease?.name, multi, served]).toEqual(['b', 'ran', [0, 1, 2]])
    })

    test('advancing them does not shorten the delay', async () => {
      const { locks, delayed, advance } = await setUpDelay()
      // A stall can only make the delay end later than this timer.
      const timer = sleep(LOCK_DELAY_MS * 0.9, 'timer')
      const started = locks.run('a', () => 'holder')
      await delayed
      advance(LOCK_DELAY_MS + 100)
      expect(await Promise.race([timer, started])).toBe('timer')
      expect(await started).toBe('holder')
    })
  })

  test('a delay that has ended does not return when the clock is set back', async () => {
    const { clock, url, failOver } = await setUp()
    const idle = open(url)
    await idle.acquire()
    await failOver()
    await waitOutDelay(url)
    // To a new client, the first of these times also looks like a clock that has stood still.
    for (const ms of [-LOCK_DELAY_MS, -HOUR_MS, 2 * HOUR_MS]) {
      clock.jump(ms)
      expect(await open(url).visit()).toBe(0)
    }
    expect(await idle.acquire()).toBe(0)
  })

  test('a clock that is set back during the delay neither ends it nor keeps it going', async () => {
    const { clock, url, failOver } = await setUp()
    await failOver()
    expect(await open(url).visit()).toBe(1)
    clock.jump(-HOUR_MS)
    expect(await open(url).visit()).toBe(1)
    clock.jump(LOCK_DELAY_MS)
    expect(await open(url).visit()).toBe(0)
  })

  test('a client of the old primary sees through a forward jump during the delay', async () => {
    const { clock, url, failOver } = await setUp()
    const witness = open(url)
    await witness.acquire()
    await failOver()
    expect(await open(url).visit()).toBe(1)
    clock.jump(HOUR_MS)
    expect(await witness.acquire()).toBe(1)
  })
})

describe.skipIf(IS_MISSING.mysql || !FakeClock.isSupported)('mysql', () => {
  test.for([
    { when: 'before', beforeMs: -HOUR_MS, afterMs: 0 },
    { when: 'after', beforeMs: 60_000, afterMs: -HOUR_MS },
  ])('a restart is noticed if the clock is set back $when it', async ({ beforeMs, afterMs }) => {
    const clock = closeAfterTest(FakeClock.create()!)
    const { server, url } = await startMysql(clock, '--innodb-flush-log-at-trx-commit=2')
    await queryMysql(server.port, 'FLUSH ENGINE LOGS')
    await server.kill()
    clock.jump(beforeMs)
    await server.restart()
    clock.jump(afterMs)
    expect(await open(url).visit()).toBe(1)
  })

  test('a failover and a failback are noticed on a clock that is behind the marker', async () => {
    const clock = closeAfterTest(FakeClock.create()!)
    const { server, url } = await startMysql(clock)
    const failOver = async (id: number): Promise<number> => {
      await queryMysql(server.port, `SET GLOBAL server_id = ${id}`)
      return open(url).visit()
    }
    await failOver(2)
    const idle = open(url)
    const delayCount = await idle.acquire()
    clock.jump(-HOUR_MS)
    expect([await failOver(3), await failOver(2)]).toEqual([1, 1])
    expect(await idle.acquire()).toBe(delayCount + 1)
  })

  test('a client does not restore the end of a delay that an older version has removed', async () => {
    const { server, url } = await startMysql(closeAfterTest(FakeClock.create()!))
    await queryMysql(server.port, 'SET GLOBAL server_id = 2')
    const client = open(url)
    await closeAfterTest(connect(client.backend)).run('a', () => {})
    const readMarker = async (): Promise<object> => {
      const sql = "SELECT summary FROM shop.holdfast WHERE name = 'server:'"
      return JSON.parse(String((await queryMysql(server.port, sql))!['summary'])) as object
    }
    const marker = await readMarker()
    expect(marker).toMatchObject({ delayedAt: 0 })
    const text = JSON.stringify({ ...marker, delayedAt: undefined })
    await queryMysql(
      server.port,
      `UPDATE shop.holdfast SET summary = '${text}' WHERE name = 'server:'`,
    )
    expect([await client.acquire(), await client.acquire()]).toEqual([1, 1])
    expect(await readMarker()).not.toHaveProperty('delayedAt')
  })
})
