/** Flow control: under overload, callers wait, and held locks are kept. */

import * as fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { getQueueName } from '../../../src/command.ts'
import type { Lease } from '../../../src/index.ts'
import { collectEvents, trackOutcome } from '../../harness/helpers/world.ts'
import { createSlowServer, countOutcomes } from '../slow-server.ts'

test.each(['renew', 'release'] as const)(
  '%s() precedes the acquisitions of its batch, which a backend could make it wait for',
  async (op) => {
    const { time, locks, log } = createSlowServer(1)
    const semaphore = locks.semaphore('a', 3)
    const lease = await time.runUntilSettled(semaphore.acquire())
    log.length = 0
    const [first, second] = await time.runUntilSettled(
      Promise.all([semaphore.acquire(), semaphore.acquire(), lease[op]()]),
    )
    expect(log.map(({ command }) => command.op)).toEqual([op, 'acquire', 'acquire'])
    expect(first.fencingToken).toBeLessThan(second.fencingToken)
  },
)

describe('a burst that takes far longer than the request timeout', () => {
  test('fails no call, loses no held lock, and resets no connection', async () => {
    const server = createSlowServer(10)
    const { time, locks } = server
    const held = await time.runUntilSettled(locks.acquire('held', { ttl: '1s' }))
    const counts = countOutcomes(1500, (index) => locks.run(`order:${index}`, () => {}))
    await time.advance(35_000)
    expect(counts).toEqual({ ok: 1500 })
    expect(held.state).toBe('held')
    expect(server.resetCount).toBe(0)
    expect(server.peakInFlight).toBeLessThan(200)
  })

  test('loses no held lock if the server has become slower since an earlier burst', async () => {
    const server = createSlowServer(0)
    const { time, locks } = server
    const held = await time.runUntilSettled(locks.acquire('held', { ttl: '3s' }))
    countOutcomes(1500, (index) => locks.run(`fast:${index}`, () => {}))
    await time.advance(5000)
    server.serviceMs = 10
    countOutcomes(1000, (index) => locks.run(`slow:${index}`, () => {}))
    await time.advance(10_000)
    expect(held.state).toBe('held')
  })

  test('is reported as overload, and not as an outage', async () => {
    const [unavailable, slow] = [
      collectEvents('holdfast:unavailable'),
      collectEvents('holdfast:slow-acquire'),
    ]
    const { time, locks } = createSlowServer(100)
    countOutcomes(200, (index) => locks.acquire(`order:${index}`, { wait: '8s' }))
    await time.advance(9000)
    expect(unavailable).toEqual([])
    expect(slow.at(-1)?.message).toContain('the request is queued in this process')
  })

  test('of releases does not let a short lease expire behind them', async () => {
    const { time, locks } = createSlowServer(10)
    const acquiring = Array.from({ length: 500 }, (_, index) =>
      locks.acquire(`order:${index}`, { ttl: '10m' }),
    )
    const leases = await time.runUntilSettled(Promise.all(acquiring))
    const short = await time.runUntilSettled(locks.acquire('short', { ttl: '3s' }))
    for (const lease of leases) void lease.release()
    expect(await time.runUntilSettled(short.release())).toBe('released')
  })

  test('of reads ends with CLOSED when the client is closed', async () => {
    const { time, locks, log } = createSlowServer(10)
    const counts = countOutcomes(1000, (index) => locks.admin.inspect(`order:${index}`))
    await time.runUntilSettled(locks.close())
    await time.advance(1000)
    expect(counts).toEqual({ CLOSED: 1000 })
    expect(log.length).toBeLessThan(100)
  })

  test('ends a wait with UNAVAILABLE, and sends nothing for callers that were still queued', async () => {
    const { time, locks, log } = createSlowServer(10)
    const counts = countOutcomes(2000, (index) => locks.acquire(`order:${index}`, { wait: '1s' }))
    await time.advance(1001)
    expect(Object.keys(counts)).toEqual(['ok', 'UNAVAILABLE'])
    expect(counts['ok']! + counts['UNAVAILABLE']!).toBe(2000)
    await time.advance(5000)
    expect(log.length).toBeLessThan(400)
  })

  test('reports the backlog for a wait that falls between two replies', async () => {
    const { time, locks } = createSlowServer(100)
    countOutcomes(200, (index) => locks.acquire(`order:${index}`))
    await time.advance(1010)
    const short = trackOutcome(locks.acquire('short', { wait: 20 }))
    await time.advance(21)
    expect(short.error).toMatchObject({
      code: 'UNAVAILABLE',
      message: expect.stringMatching(/in flight: \d+, queued: 1\d\d, last reply 30 ms ago/),
    })
  })

  test('makes a try wait for a slot, unless its signal aborts', async () => {
    const { time, locks, log } = createSlowServer(10)
    countOutcomes(1000, (index) => locks.acquire(`order:${index}`, { ttl: '10m' }))
    const controller = new AbortController()
    const patient = trackOutcome(locks.tryAcquire('patient'))
    const aborted = trackOutcome(locks.tryAcquire('aborted', { signal: controller.signal }))
    await time.advance(6000)
    controller.abort(new Error('stop'))
    await time.advance(6000)
    expect(patient.value).toMatchObject({ state: 'held' })
    expect(aborted.error).toBe(controller.signal.reason)
    expect(log.map(({ command }) => getQueueName(command))).not.toContain('lock:aborted')
  })

  test('delays a listing, and does not fail it', async () => {
    const { time, locks } = createSlowServer(10)
    countOutcomes(1000, (index) => locks.acquire(`order:${index}`, { ttl: '10m' }))
    const page = trackOutcome(locks.admin.list().next())
    await time.advance(6000)
    expect(page.settled).toBe(false)
    await time.advance(6000)
    expect(page.value).toMatchObject({ done: false })
  })

  test('does not delay a release', async () => {
    const { time, locks } = createSlowServer(10)
    const held = await time.runUntilSettled(locks.acquire('held'))
    const counts = countOutcomes(1000, (index) => locks.acquire(`order:${index}`))
    expect(await time.runUntilSettled(held.release())).toBe('released')
    expect(counts['ok']).toBeLessThan(100)
  })

  test('of releases loses no held lock, and close() waits for all of them', async () => {
    const { time, locks, peer } = createSlowServer(10)
    const names = Array.from({ length: 2000 }, (_, index) => `order:${index}`)
    const acquiring = Promise.all(names.map((name) => locks.acquire(name, { ttl: '10m' })))
    const leases = await time.runUntilSettled(acquiring)
    const held = await time.runUntilSettled(locks.acquire('held', { ttl: '4s' }))
    for (const lease of leases) void lease.release()
    await time.advance(10_000)
    expect(held.state).toBe('held')
    await time.runUntilSettled(locks.close())
    expect(await peer.admin.list().next()).toMatchObject({ done: true })
  })
})

test('the window grows for a distant server', async () => {
  const server = createSlowServer(0)
  server.getDelayMs = () => 50
  const counts = countOutcomes(5000, (index) => server.locks.acquire(`order:${index}`))
  await server.time.advance(10 * 50)
  expect(counts).toEqual({ ok: 5000 })
})

test('a steady load on free locks survives a lasting rise in latency', async () => {
  const server = createSlowServer(0)
  const { time, locks } = server
  await time.runUntilSettled(locks.run('warm', () => {}))
  server.getDelayMs = () => 2000
  const calls: Promise<unknown>[] = []
  for (let index = 0; index < 300; index += 1) {
    calls.push(locks.run(`order:${index}`, { wait: '4s' }, () => 'ran').catch(String))
    await time.advance(100)
  }
  expect(new Set(await time.runUntilSettled(Promise.all(calls)))).toEqual(new Set(['ran']))
})

test('many held locks survive a lasting rise in latency', async () => {
  const server = createSlowServer(0)
  const { time, locks } = server
  const acquiring = Array.from({ length: 3000 }, (_, index) => locks.acquire(`order:${index}`))
  const leases = await time.runUntilSettled(Promise.all(acquiring))
  server.getDelayMs = () => 400
  await time.advance(40_000)
  expect(countStates(leases)).toEqual({ held: 3000 })
})

test('renewals of locks that were acquired together are spread over time', async () => {
  const { time, locks, log } = createSlowServer(0)
  const acquiring = Array.from({ length: 3000 }, (_, index) =>
    locks.acquire(`order:${index}`, { ttl: '30s' }),
  )
  await time.runUntilSettled(Promise.all(acquiring))
  await time.advance(20_000)
  const renewals = log.filter(({ command }) => command.op === 'renew')
  const bySecond = Map.groupBy(renewals, ({ at }) => Math.floor(at / 1000))
  expect(renewals.length).toBeGreaterThanOrEqual(2 * 3000)
  expect(Math.max(...[...bySecond.values()].map(({ length }) => length))).toBeLessThan(1200)
})

test('a lease whose renewal is stuck in the queue is suspended before it is lost', async () => {
  const server = createSlowServer(0, { maxInFlight: 1 })
  const { time, locks } = server
  const acquiring = Array.from({ length: 50 }, (_, index) =>
    locks.acquire(`a:${index}`, { ttl: '3s' }),
  )
  const leases = await time.runUntilSettled(Promise.all(acquiring))
  const states: string[] = []
  for (const state of ['suspended', 'lost'] as const)
    leases.at(-1)!.on(state, () => states.push(state))
  server.serviceMs = 100
  await time.advance(3000)
  expect(states).toEqual(['suspended', 'lost'])
})

describe('after a release that is not awaited, and slower than later commands', () => {
  const setUp = async (): Promise<ReturnType<typeof createSlowServer>> => {
    const server = createSlowServer(0)
    server.getDelayMs = ({ op }) => (op === 'release' ? 100 : 1)
    void (await server.time.runUntilSettled(server.locks.acquire('a'))).release()
    return server
  }

  test('a try gets the lock', async () => {
    const { time, locks } = await setUp()
    expect(await time.runUntilSettled(locks.tryAcquire('a'))).toBeDefined()
  })

  test('inspect finds it free', async () => {
    const { time, locks } = await setUp()
    expect(await time.runUntilSettled(locks.admin.inspect('a'))).toBeUndefined()
  })

  test('a later acquire does not overtake the try', async () => {
    const { time, locks } = await setUp()
    const attempt = locks.tryAcquire('a')
    countOutcomes(1, () => locks.acquire('a'))
    expect(await time.runUntilSettled(attempt)).toBeDefined()
  })
})

test('a try observes all earlier releases of its name, in whichever order they settle', () =>
  fc.assert(
    fc.property(
      fc.array(fc.nat(300), { minLength: 1, maxLength: 4 }),
      fc.nat(300),
      async (delaysMs, pauseMs) => {
        const server = createSlowServer(0)
        const { time, locks } = server
        const lock = locks.readWriteLock('a')
        const readers = Promise.all(delaysMs.map(() => lock.readLock().acquire()))
        for (const [index, lease] of (await time.runUntilSettled(readers)).entries()) {
          server.getDelayMs = ({ op }) => (op === 'release' ? delaysMs[index]! : 1)
          void lease.release()
          await time.advance(1)
        }
        await time.advance(pauseMs)
        const attempt = trackOutcome(lock.writeLock().tryAcquire())
        await time.advance(1000)
        expect(attempt.value?.state).toBe('held')
      },
    ),
    { numRuns: 30 },
  ))

function countStates(leases: readonly Lease[]): Record<string, number> {
  const groups = [...Map.groupBy(leases, ({ state }) => state)]
  return Object.fromEntries(groups.map(([state, { length }]) => [state, length]))
}

test('a timeout names the error before a resend, until the server replies again', async () => {
  const server = createSlowServer(0)
  const { time, locks } = server
  const readErrors = (): Promise<unknown[]> => {
    const calls = [locks.acquire('a', { wait: '1s' }), locks.admin.diagnose()]
    return time.runUntilSettled(Promise.all(calls.map((call) => call.catch(String))))
  }
  server.getDelayMs = () => {
    server.getDelayMs = () => Infinity
    throw new Error('CLUSTERDOWN')
  }
  for (const message of await readErrors())
    expect(message).toMatch(/did not respond within \S+ s[^;]*; the last error was: CLUSTERDOWN$/)

  server.getDelayMs = () => 0
  await time.runUntilSettled(locks.admin.inspect('b'))
  server.getDelayMs = () => Infinity
  for (const message of await readErrors()) expect(message).toMatch(/did not respond within [^;]+$/)
})

test('a timeout does not name the error of an earlier outage', async () => {
  const server = createSlowServer(0)
  const { time, locks } = server
  server.getDelayMs = () => {
    throw new Error('ECONNREFUSED')
  }
  await expect(time.runUntilSettled(locks.admin.inspect('a'))).rejects.toThrow('ECONNREFUSED')
  await time.advance(60_000)
  server.getDelayMs = () => Infinity
  const call = locks.acquire('a', { wait: '1s' })
  await expect(time.runUntilSettled(call)).rejects.toThrow(/did not respond within [^;]+$/)
})
