/** Callers must not keep a server so busy that each of their grants expires before it arrives. */

import { expect, test } from 'vitest'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import type { Priority } from '../../../src/core/dispatch/call.ts'
import { Dispatcher } from '../../../src/core/dispatch/dispatcher.ts'
import type { Locks } from '../../../src/locks.ts'
import { Log } from '../../../src/log/log.ts'
import { Timing } from '../../../src/runtime/timing.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'
import { countOutcomes, createSlowServer } from '../slow-server.ts'

const HOUR_MS = 3_600_000
const MAX_BACKOFF_MS = 10_000

async function takeOnce(
  locks: Locks,
  name: string,
  options?: Parameters<Locks['acquire']>[1],
): Promise<void> {
  const lease = await locks.acquire(name, options)
  // The release may find that the lease has expired, which these tests are not about.
  lease.release().catch(() => {})
}

interface Overload {
  readonly load: string
  /** The server's time for one command. */
  readonly serviceMs: number
  readonly callers: number
  readonly ttl?: `${number}s`
  readonly names?: number
  readonly clients?: number
  readonly dropsEvents?: boolean
}

const OVERLOADS: readonly Overload[] = [
  { load: 'waiters for one lock', serviceMs: 450, callers: 40 },
  { load: 'waiters with a short ttl', serviceMs: 140, callers: 40, ttl: '4s' },
  { load: 'waiters that just fill the smallest window', serviceMs: 2000, callers: 9 },
  { load: 'waiters without events', serviceMs: 675, callers: 40, dropsEvents: true },
  { load: 'callers of free locks', serviceMs: 2000, callers: 40, names: 40 },
  { load: 'waiters in four clients', serviceMs: 20, callers: 60, ttl: '1s', clients: 4 },
  { load: 'one waiter in each client', serviceMs: 100, callers: 40, ttl: '1s', clients: 40 },
  {
    load: 'one caller of a free lock in each client',
    serviceMs: 60,
    callers: 40,
    ttl: '1s',
    names: 40,
    clients: 40,
  },
]

test.each(OVERLOADS)(
  'an overloaded server serves every caller in the end: $load',
  async ({ serviceMs, callers, ttl, names = 1, clients = 1, dropsEvents = false }) => {
    const server = createSlowServer(serviceMs)
    server.dropsEvents = dropsEvents
    const all = Array.from({ length: clients }, () => server.connect())
    const counts = countOutcomes(callers, (index) =>
      takeOnce(all[index % clients]!, `a:${index % names}`, { ttl }),
    )
    await server.time.advance(100 * callers * serviceMs)
    expect(counts).toEqual({ ok: callers })
  },
)

test('a server that is slow, but fast enough for the ttl, is polled without delay', async () => {
  const server = createSlowServer(0)
  await server.time.runUntilSettled(server.peer.acquire('a'))
  server.getDelayMs = () => 1500
  countOutcomes(10, () => server.locks.acquire('a', { ttl: '2s' }))
  await server.time.advance(15_100)
  const polls = server.log.filter(({ command }) => command.op === 'renew')
  expect(polls.length).toBeGreaterThanOrEqual(100)
})

test('waiters for which the server is too slow have one poll in flight', async () => {
  const server = createSlowServer(0)
  await server.time.runUntilSettled(server.peer.acquire('a'))
  server.getDelayMs = () => 1500
  countOutcomes(10, () => server.locks.acquire('a', { ttl: '1s' }))
  await server.time.advance(10_000)
  server.peakInFlight = 0
  await server.time.advance(15_000)
  expect(server.peakInFlight).toBe(1)
})

test('callers for which the server is too slow retry one at a time', async () => {
  const server = createSlowServer(0)
  server.getDelayMs = () => 1500
  countOutcomes(10, (index) => server.locks.acquire(`a:${index}`, { ttl: '1s' }))
  await server.time.advance(15_000)
  const retries = server.log.filter(({ command }) => command.op === 'acquire').slice(10)
  const gapsMs = retries.slice(1).map(({ at }, index) => at - retries[index]!.at)
  expect(Math.min(...gapsMs)).toBeCloseTo(1500)
})

test('each paced command is sent behind the polls that are due', async () => {
  const time = simulatedTime()
  const runtime = time.runtime()
  const backend = memoryBackend({ clocks: runtime })
  const limits = { requestTimeoutMs: 5000, maxInFlight: 1 }
  const dispatcher = new Dispatcher(backend, new Timing(runtime, false), new Log(runtime), limits)
  const answered: string[] = []
  const submit = (name: string, priority: Priority, isPaced: boolean): void => {
    const onResult = (): void => void answered.push(name)
    const handler = { priority, isPaced, onResult, onError() {}, onTimeout() {} }
    dispatcher.submit({ op: 'inspect', name }, handler)
  }
  for (const name of ['poll 1', 'poll 2', 'poll 3']) submit(name, 'background', false)
  for (const name of ['retry 1', 'retry 2']) submit(name, 'normal', true)
  for (const name of ['poll 4', 'poll 5']) submit(name, 'background', false)
  await time.advance(1)
  expect(answered).toEqual(['poll 1', 'poll 2', 'poll 3', 'retry 1', 'poll 4', 'poll 5', 'retry 2'])
})

/** Starts ten callers of free locks, and delays every reply beyond their ttl for a minute. */
async function startPacedCallers(getOptions: (index: number) => object = () => ({})) {
  const server = createSlowServer(1)
  server.getDelayMs = () => 1500
  const counts = countOutcomes(10, (index) =>
    takeOnce(server.locks, `a:${index}`, { ttl: '1s', ...getOptions(index) }),
  )
  await server.time.advance(60_000)
  expect(counts).toEqual({})
  return { server, counts }
}

test('paced callers are served after one backoff when the server has recovered', async () => {
  const { server, counts } = await startPacedCallers()
  await server.time.advance(HOUR_MS)
  server.getDelayMs = () => 0
  await server.time.advance(1500 + MAX_BACKOFF_MS)
  expect(counts).toEqual({ ok: 10 })
})

test.each([
  { step: 'attempt', isHeld: false },
  { step: 'poll', isHeld: true },
])('a caller that backs off makes another $step before its wait ends', async ({ isHeld }) => {
  const server = createSlowServer(0)
  const { time, peer } = server
  const names = Array.from({ length: 12 }, (_, index) => `a:${index}`)
  const leases = await time.runUntilSettled(
    Promise.all(isHeld ? names.map((name) => peer.acquire(name)) : []),
  )
  server.dropsEvents = true
  server.getDelayMs = () => 1200
  const counts = countOutcomes(names.length, (index) =>
    takeOnce(server.connect(), names[index]!, { ttl: '1s', wait: '33s' }),
  )
  await time.advance(30_000)
  expect(counts).toEqual({})
  server.getDelayMs = () => 0
  await time.runUntilSettled(Promise.all(leases.map((lease) => lease.release())))
  await time.advance(4000)
  expect(counts).toEqual({ ok: names.length })
})

test('a caller with a longer ttl does not wait for the paced ones', async () => {
  const { server } = await startPacedCallers()
  const counts = countOutcomes(5, (index) => takeOnce(server.locks, `b:${index}`))
  await server.time.advance(1600)
  expect(counts).toEqual({ ok: 5 })
})

test('paced callers abort at once, and pass their turns on', async () => {
  const controller = new AbortController()
  const { server, counts } = await startPacedCallers((index) =>
    index % 2 === 0 ? { signal: controller.signal } : {},
  )
  controller.abort()
  await server.time.advance(0)
  expect(counts).toEqual({ AbortError: 5 })
  server.getDelayMs = () => 0
  await server.time.advance(1500 + MAX_BACKOFF_MS)
  expect(counts).toEqual({ ok: 5, AbortError: 5 })
})

test('paced callers of free locks get UNAVAILABLE when their wait ends', async () => {
  const { server, counts } = await startPacedCallers(() => ({ wait: '61s' }))
  await server.time.advance(1001)
  expect(counts).toEqual({ UNAVAILABLE: 10 })
})

test('a caller for whose ttl the server is too slow is told to use a longer one', async () => {
  const server = createSlowServer(0)
  server.getDelayMs = () => 1200
  const acquiring = server.locks.acquire('a', { ttl: '1s', wait: '13s' })
  await expect(server.time.runUntilSettled(acquiring)).rejects.toThrow('use a longer ttl')
})

test('paced callers do not wait for their turns to notice an outage', async () => {
  const { server, counts } = await startPacedCallers()
  server.getDelayMs = () => Infinity
  await server.time.advance(MAX_BACKOFF_MS + 10_000)
  // One may be renewing a slow grant, and outlasts an outage like any waiter on the server.
  expect(counts.UNAVAILABLE).toBeGreaterThanOrEqual(9)
})

test('closing the client ends the paced callers', async () => {
  const { server, counts } = await startPacedCallers()
  await server.time.runUntilSettled(server.locks.close())
  expect(counts).toEqual({ CLOSED: 10 })
})
