/** A server that starts late or is temporarily unavailable. `wait` also covers this time. */

import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { expect, onTestFinished, test } from 'vitest'
import {
  BackendError,
  type BackendErrorCode,
  UnavailableError,
} from '../../../src/errors/errors.ts'
import type { AcquireOptions, Locks } from '../../../src/index.ts'
import {
  createWorld,
  type ProcessOptions,
  trackOutcome,
  type World,
} from '../../harness/helpers/world.ts'
import type { Fault } from '../../harness/proxies/faulty-backend.ts'

interface FaultyWorld extends World {
  /** The fault of every request of the process. `undefined`: the server works. */
  fault: Fault | undefined
}

const failWith = (code: BackendErrorCode = 'UNAVAILABLE'): Fault => ({
  fail: new BackendError(code, 'it says why'),
})
const SILENT: Fault = { lose: 'request', silent: true }

/** A process whose server works until the test sets a fault. */
function createHealthyWorld(options: ProcessOptions = {}): FaultyWorld {
  const world: FaultyWorld = {
    fault: undefined,
    ...createWorld({ plan: () => world?.fault, ...options }),
  }
  return world
}

/** A process whose server is unavailable. */
const createOutageWorld = (fault = failWith(), options: ProcessOptions = {}): FaultyWorld =>
  Object.assign(createHealthyWorld(options), { fault })

/** All messages of a diagnostics channel, until the end of the test. */
function recordEvents(event: string): unknown[] {
  const events: unknown[] = []
  const listener = (message: unknown): void => void events.push(message)
  subscribe(event, listener)
  onTestFinished(() => void unsubscribe(event, listener))
  return events
}

const ACQUIRE_CALLS: [string, (locks: Locks, options: AcquireOptions) => Promise<unknown>][] = [
  ['acquire', (locks, options) => locks.acquire('a', options)],
  ['run', (locks, options) => locks.run('a', options, () => 'ran')],
  ['a reader', (locks, options) => locks.readWriteLock('a').readLock().acquire(options)],
  ['a writer', (locks, options) => locks.readWriteLock('a').writeLock().acquire(options)],
  ['permits', (locks, options) => locks.semaphore('a', 2).acquire(options)],
  ['several names', (locks, options) => locks.acquire(['a', 'b'], options)],
  ['a candidate', (locks, options) => locks.election('a').acquire(options)],
]

for (const [behavior, fault] of [
  ['refuses', failWith()],
  ['is unresponsive', SILENT],
] as const) {
  test.each(ACQUIRE_CALLS)(
    `%s: a server that ${behavior} is waited for until the wait ends`,
    async (_, acquire) => {
      const world = createOutageWorld(fault)
      const waiter = trackOutcome(acquire(world.locks, { wait: '1m' }))
      await world.time.advance(55_000)
      expect(waiter.settled).toBe(false)
      world.fault = undefined
      await world.time.advance(5000)
      expect([waiter.settled, waiter.error]).toEqual([true, undefined])
    },
  )

  test.each(ACQUIRE_CALLS)(
    `%s: a server that ${behavior} is an error at the end of the wait`,
    async (_, acquire) => {
      const { time, locks } = createOutageWorld(fault)
      await expect(time.runUntilSettled(acquire(locks, { wait: '20s' }))).rejects.toMatchObject({
        code: 'UNAVAILABLE',
      })
      expect(time.now).toBeCloseTo(20_000, -1)
    },
  )

  test.each(ACQUIRE_CALLS)(
    `%s: without a wait, a server that ${behavior} is an error after the request timeout`,
    async (_, acquire) => {
      const { time, locks } = createOutageWorld(fault)
      await expect(time.runUntilSettled(acquire(locks, {}))).rejects.toMatchObject({
        code: 'UNAVAILABLE',
      })
      expect(time.now).toBeCloseTo(5000, -1)
    },
  )
}

test.each([
  ['a bug', 'UNKNOWN', new TypeError('Map.groupBy is not a function')],
  ['a failed fetch', 'UNAVAILABLE', new TypeError('fetch failed', { cause: new Error('refused') })],
  [
    'a failed fetch in Bun',
    'UNAVAILABLE',
    Object.assign(new TypeError('getaddrinfo ENOTFOUND a'), { code: 'ENOTFOUND' }),
  ],
  ['a cut reply in Deno', 'UNAVAILABLE', new TypeError('error reading a body from connection')],
])('the TypeError of %s is reported as %s', async (_, code, cause) => {
  const { time, locks } = createWorld({
    wrap: (backend) => ({
      ...backend,
      execute: (commands) => commands.map(() => Promise.reject(cause)),
    }),
  })
  for (const call of [() => locks.acquire('a'), () => locks.admin.inspect('a')])
    await expect(time.runUntilSettled<unknown>(call())).rejects.toMatchObject({ code, cause })
})

test('the error reports the duration and the cause of the outage', async () => {
  const { time, locks } = createOutageWorld()
  const message = '"a": the server (memory) has been unavailable for 60 s: it says why'
  await expect(time.runUntilSettled(locks.acquire('a', { wait: '1m' }))).rejects.toMatchObject({
    message,
  })
})

test.each<[string, (locks: Locks, token: string) => Promise<unknown>]>([
  ['inspect', (locks) => locks.admin.inspect('a')],
  ['inspectJob', (locks) => locks.admin.inspectJob('a')],
  ['leader', (locks) => locks.election('a').leader()],
  ['forceRelease', (locks) => locks.admin.forceRelease('a', 1n)],
  ['requestRelease', (locks) => locks.admin.requestRelease('a')],
  ['renew', (locks, token) => locks.renew('a', token, '1m')],
  ['release', (locks, token) => locks.release('a', token)],
])('%s rejects with UNAVAILABLE if the connection is refused', async (_, call) => {
  const client = createHealthyWorld()
  const { token } = await client.locks.acquire('a', { detached: true, ttl: '1m' })
  client.fault = failWith()
  const failure = call(client.locks, token).catch((reason: unknown) => reason)
  const error: unknown = await client.time.runUntilSettled(failure)
  expect(error).toBeInstanceOf(UnavailableError)
  expect(error).toMatchObject({ message: 'it says why', lockName: 'a' })
})

test('a try fails immediately, and so does any call with a permanent error', async () => {
  const { time, locks } = createOutageWorld()
  const tries = [
    locks.tryAcquire('a'),
    locks.acquire('a', { wait: 0 }),
    locks.tryAcquire(['a', 'b']),
  ]
  const job = locks.job('a', { cron: '@hourly' }, () => {}).run({ wait: 0 })
  for (const attempt of [...tries, job])
    await expect(attempt).rejects.toMatchObject({
      code: 'UNAVAILABLE',
      cause: { code: 'UNAVAILABLE' },
    })
  const denied = createOutageWorld(failWith('PERMISSION_DENIED'))
  for (const [, acquire] of ACQUIRE_CALLS)
    await expect(acquire(denied.locks, { wait: '1m' })).rejects.toMatchObject({
      code: 'PERMISSION_DENIED',
    })
  await expect(
    denied.locks.election('a').campaign({ onStartedLeading() {} }).done,
  ).rejects.toMatchObject({
    code: 'PERMISSION_DENIED',
  })
  expect([time.now, denied.time.now]).toEqual([0, 0])
})

test('a try behind local waiters reports their outage, and not a busy lock', async () => {
  const { time, locks } = createOutageWorld()
  for (let index = 0; index < 40; index += 1) trackOutcome(locks.acquire('a', { wait: '1m' }))
  await time.advance(1000)
  await expect(locks.tryAcquire('a')).rejects.toMatchObject({ code: 'UNAVAILABLE' })
})

test('an unknown error fails a new request, but a holder and a waiter retry', async () => {
  const world = createHealthyWorld()
  const lease = await world.time.runUntilSettled(world.locks.acquire('a'))
  const waiter = trackOutcome(world.locks.acquire('a', { wait: '1h' }))
  await world.time.advance(1000)
  world.fault = failWith('UNKNOWN')
  await expect(
    world.time.runUntilSettled(world.locks.acquire('b', { wait: '1h' })),
  ).rejects.toMatchObject({
    code: 'UNKNOWN',
  })
  await world.time.advance(5000)
  world.fault = undefined
  await world.time.advance(5000)
  expect([lease.state, waiter.settled]).toEqual(['held', false])
  world.fault = failWith('UNKNOWN')
  await world.time.advance(150_000)
  expect([lease.state, waiter.error]).toEqual([
    'lost',
    expect.objectContaining({ code: 'UNKNOWN' }),
  ])
})

test('a release that fails with an unknown error is retried', async () => {
  const world = createHealthyWorld()
  const lease = await world.time.runUntilSettled(world.locks.acquire('a', { ttl: '1h' }))
  world.fault = failWith('UNKNOWN')
  void lease.release()
  await world.time.advance(1000)
  world.fault = undefined
  await world.time.advance(3000)
  expect(await world.time.runUntilSettled(world.locks.tryAcquire('a'))).toBeDefined()
})

test('a server that is temporarily out of memory is retried with backoff', async () => {
  const events = recordEvents('holdfast:unavailable')
  const world = createOutageWorld(failWith('STORE_FULL'), {
    plan: (op) => (op === 'acquire' ? world.fault : undefined),
  })
  const [waiting, defaultWait] = [
    trackOutcome(world.locks.acquire('a', { wait: '1m' })),
    trackOutcome(world.locks.acquire('a')),
  ]
  await world.time.advance(30_000)
  expect(defaultWait.error).toMatchObject({ code: 'STORE_FULL' })
  expect(events[0]).toMatchObject({ message: '"a" has to wait: it says why' })
  expect(world.calls.filter((op) => op === 'acquire').length).toBeLessThan(50)
  world.fault = undefined
  await world.time.advance(3000)
  expect(waiting.value?.state).toBe('held')
})

test('a waiter that was queued before the outage keeps waiting, with a new request', async () => {
  const world = createHealthyWorld()
  const first = await world.peer.locks.acquire('a')
  const [waiting, defaultWait] = [
    trackOutcome(world.locks.acquire('a', { wait: '5m' })),
    trackOutcome(world.locks.acquire('a')),
  ]
  await world.time.advance(1000)
  world.fault = failWith()
  await world.time.advance(90_000)
  expect(defaultWait.settled).toBe(false)
  await world.time.advance(60_000)
  expect(defaultWait.error).toMatchObject({ code: 'UNAVAILABLE' })
  world.fault = undefined
  await world.time.advance(3000)
  expect((await world.locks.admin.inspect('a'))?.waiters).toHaveLength(1)
  await first.release()
  await world.time.advance(1)
  expect(waiting.value).toMatchObject({ state: 'held', waited: true })
})

test('a wait that ends during an outage reports the outage, even if the lock was held before', async () => {
  const world = createHealthyWorld()
  await world.peer.locks.acquire('a')
  const waiting = trackOutcome(world.locks.acquire('a', { wait: '10s' }))
  await world.time.advance(1000)
  world.fault = failWith()
  await world.time.advance(9100)
  expect(waiting.error).toMatchObject({
    code: 'UNAVAILABLE',
    message: expect.stringContaining('it says why'),
  })
})

test('a signal or close() ends the wait for a server immediately', async () => {
  const { time, locks } = createOutageWorld()
  const controller = new AbortController()
  const [aborted, closed] = [{ signal: controller.signal }, {}].map((options) =>
    trackOutcome(locks.acquire('a', { wait: '1m', ...options })),
  )
  await time.advance(10_000)
  controller.abort('enough')
  await time.flush()
  expect(aborted!.error).toBe('enough')
  void locks.close()
  await time.flush()
  expect(closed!.error).toMatchObject({ code: 'CLOSED' })
})

test('a long outage does not pile up requests', async () => {
  const { time, locks, calls } = createOutageWorld(SILENT)
  void locks.acquire('a', { wait: '10m' }).catch(() => {})
  await time.advance(300_000)
  // One request at a time, and each takes the whole request timeout.
  expect(calls.length).toBeLessThan(65)
})

test('subscribers receive the duration and the cause of an outage', async () => {
  const events = recordEvents('holdfast:unavailable')
  const { time, locks } = createOutageWorld()
  void locks.acquire('a', { wait: '1m' }).catch(() => {})
  await time.advance(30_000)
  expect(events[0]).toEqual({
    lockName: 'a',
    kind: 'lock',
    unavailableMs: 0,
    message: expect.stringContaining('it says why'),
  })
  expect((events.at(-1) as { unavailableMs: number }).unavailableMs).toBeGreaterThan(20_000)
})

test('elections outlast an outage: candidates, the previous leader, and observers', async () => {
  // The default `wait` of locks must not end an election, which goes on for ever.
  const world = createHealthyWorld({ wait: '10s' })
  const controller = new AbortController()
  const terms: bigint[] = []
  const observedTokens: (bigint | undefined)[] = []
  const candidate = world.locks.election('a').campaign({
    signal: controller.signal,
    onStartedLeading: (term) => terms.push(term.fencingToken),
  })
  const leading = trackOutcome(candidate.done)
  const observing = trackOutcome(
    (async () => {
      for await (const leader of world.locks.election('a').observe({ signal: controller.signal }))
        observedTokens.push(leader?.fencingToken)
    })(),
  )
  await world.time.advance(1000)
  world.fault = failWith()
  await world.time.advance(300_000)
  world.fault = undefined
  await world.time.advance(10_000)
  expect(terms).toHaveLength(2)
  expect(observedTokens.at(-1)).toBe(terms[1])
  world.fault = SILENT
  await world.time.advance(60_000)
  expect([leading.settled, observing.settled]).toEqual([false, false])
  controller.abort()
  await world.time.advance(1)
  expect([observing, leading]).toEqual([1, 2].map(() => ({ settled: true, value: undefined })))
})
