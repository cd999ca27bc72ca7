import { expect, test } from 'vitest'
import { BackendError } from '../../src/errors/errors.ts'
import { REFUSED, TIMED_OUT } from '../harness/helpers/busy-errors.ts'
import {
  collectEvents,
  collectWarnings,
  createWorld,
  trackOutcome,
  type World,
} from '../harness/helpers/world.ts'
import type { FaultPlan } from '../harness/proxies/faulty-backend.ts'

const ROUND_TRIP_MS = 30
const LATENCY = { requestMs: ROUND_TRIP_MS / 2, replyMs: ROUND_TRIP_MS / 2 }
const withLatency: FaultPlan = (op) => (op === 'event' ? undefined : LATENCY)

const createNames = (count: number): string[] =>
  Array.from({ length: count }, (_, index) => `n${String(index).padStart(3, '0')}`)

async function countRoundTrips({ time }: World, work: Promise<unknown>): Promise<number> {
  const startedAt = time.now
  const endedAt = await time.runUntilSettled(work.then(() => time.now))
  return Math.round((endedAt - startedAt) / ROUND_TRIP_MS)
}

const getHeldNames = async ({ peer }: World, names: readonly string[]): Promise<string[]> => {
  const queues = await Promise.all(names.map((name) => peer.locks.admin.inspect(name)))
  return names.filter((_, index) => queues[index] !== undefined)
}

// The dispatcher's window starts at 32 commands, so 100 names need more than one batch.
test.each([
  { count: 1, blocking: 1, trying: 1 },
  { count: 2, blocking: 2, trying: 3 },
  { count: 3, blocking: 2, trying: 3 },
  { count: 32, blocking: 2, trying: 3 },
  { count: 33, blocking: 3, trying: 3 },
  { count: 100, blocking: 6, trying: 6 },
])('$count free names take $blocking round trips, and $trying in a try', async (expected) => {
  const names = createNames(expected.count)
  const [blockingWorld, tryingWorld] = [
    createWorld({ plan: withLatency }),
    createWorld({ plan: withLatency }),
  ]
  expect(await countRoundTrips(blockingWorld, blockingWorld.locks.acquire(names))).toBe(
    expected.blocking,
  )
  expect(await countRoundTrips(tryingWorld, tryingWorld.locks.tryAcquire(names))).toBe(
    expected.trying,
  )
  for (const world of [blockingWorld, tryingWorld])
    expect(await getHeldNames(world, names)).toEqual(names)
})

test.each(['busy', 'slow'])(
  'names that were taken while the first one was %s are inspected again before a batch',
  async (cause) => {
    const { time, locks, peer, calls } = createWorld({
      plan: (op, { name }) =>
        cause === 'slow' && op === 'acquire' && name === 'lock:a' ? { replyMs: 1000 } : LATENCY,
    })
    const first = cause === 'busy' ? await peer.locks.acquire('a') : undefined
    trackOutcome(locks.acquire(['a', 'b', 'c', 'd']))
    await time.advance(2 * ROUND_TRIP_MS)
    await peer.locks.acquire('b')
    await first?.release()
    await time.advance(2000)
    // A batch would have briefly held `c` and `d`.
    expect(calls.filter((op) => op === 'acquire')).toHaveLength(2)
    expect(calls).not.toContain('release')
  },
)

test('callers that queue behind another caller of their client inspect nothing yet', async () => {
  const { time, locks, peer, calls } = createWorld({ plan: withLatency })
  await peer.locks.acquire('a')
  for (let count = 0; count < 20; count += 1) trackOutcome(locks.acquire(['a', 'b', 'c', 'd']))
  await time.advance(10 * ROUND_TRIP_MS)
  expect(calls.filter((op) => op === 'inspect')).toHaveLength(3)
})

test('a waiter holds only the names before the busy one, keeps its place, and resumes in a batch', async () => {
  const world = createWorld({ plan: withLatency })
  const { time, locks, peer, createProcess } = world
  const names = createNames(30)
  const busy = await peer.locks.acquire(names[20]!)
  const waiting = locks.acquire(names)
  await time.advance(500)
  expect(await getHeldNames(world, names)).toEqual(names.slice(0, 21))
  expect(world.calls).not.toContain('release')
  const later = trackOutcome(createProcess().locks.acquire(names[20]!))
  await time.flush()
  await busy.release()
  // The claim, the inspection and the batch.
  expect(await countRoundTrips(world, waiting)).toBe(3)
  expect(later.settled).toBe(false)
})

test.each([2, 3, 4, 7])(
  'a waiter for the last of %i names reacts to the loss of any other',
  async (count) => {
    collectWarnings()
    const names = createNames(count)
    const busyName = names.at(-1)!
    for (const [index, lostName] of names.slice(0, -1).entries())
      for (const cause of ['force release', 'expiry']) {
        const world = createWorld({
          plan: (op, { name }) =>
            cause === 'expiry' && op === 'renew' && name.endsWith(lostName)
              ? { lose: 'request' }
              : undefined,
        })
        const { time, locks, peer } = world
        await peer.locks.acquire(busyName)
        const outcome = trackOutcome(locks.acquire(names, { ttl: '10s', wait: '1h' }))
        await time.advance(100)
        const { fencingToken } = (await peer.locks.admin.inspect(lostName))!.holders[0]!
        const successor = peer.locks.acquire(lostName)
        if (cause === 'force release') await peer.locks.admin.forceRelease(lostName, fencingToken)
        await time.runUntilSettled(successor)
        await time.advance(10_000)

        // After an expiry, the call starts over, and waits for the successor.
        const expected =
          cause === 'expiry'
            ? { outcome: { settled: false }, held: [...names.slice(0, index + 1), busyName] }
            : { outcome: { error: { code: 'FORCE_RELEASED' } }, held: [lostName, busyName] }
        const held = await getHeldNames(world, names)
        expect({ outcome, held }, `${cause} of ${lostName}`).toMatchObject(expected)
      }
  },
)

test('a name whose acquire hangs does not keep the free names behind it locked', async () => {
  const world = createWorld({
    plan: (op, { name }) =>
      op === 'acquire' && name === 'lock:b' ? { requestMs: 3000 } : undefined,
  })
  const acquired = world.locks.acquire(['a', 'b', 'c', 'd'], { wait: '20s' })
  await world.time.advance(500)
  expect(await getHeldNames(world, ['a', 'b', 'c', 'd'])).toEqual(['a'])
  expect((await world.time.runUntilSettled(acquired)).names).toEqual(['a', 'b', 'c', 'd'])
})

test('a batch is not rolled back while its grants keep arriving', async () => {
  const delaysMs: Record<string, number> = { 'lock:b': 10, 'lock:c': 200, 'lock:d': 400 }
  const { time, locks, calls } = createWorld({
    plan: (op, { name }) => (op === 'acquire' ? { replyMs: delaysMs[name] ?? 0 } : undefined),
  })
  await time.runUntilSettled(locks.acquire(['a', 'b', 'c', 'd']))
  expect(calls).not.toContain('release')
})

test('the number of inspections is linear if every name is busy', async () => {
  const { time, locks, peer, calls } = createWorld({ plan: withLatency })
  const names = createNames(100)
  const holders = await Promise.all(names.map((name) => peer.locks.acquire(name)))
  const waiting = locks.acquire(names)
  for (const holder of holders) {
    await time.advance(200)
    await holder.release()
  }
  await time.runUntilSettled(waiting)
  expect(calls.filter((op) => op === 'inspect').length).toBeLessThan(15 * names.length)
})

test.each([
  ['last', 'z', 0],
  ['first', 'a', 0],
  ['first', 'a', 100],
])(
  'failing attempts do not disturb 200 tries on a free name: %s name busy (%s), wait %i',
  async (_, busy, wait) => {
    const { time, locks, peer, createProcess } = createWorld({ plan: withLatency })
    await peer.locks.acquire(busy)
    const bystander = createProcess({ plan: () => ({ requestMs: 7, replyMs: 7 }) }).locks
    const state = { isDone: false, failedAttempts: 0, failedTries: 0 }
    const attempts = (async () => {
      while (!state.isDone)
        await locks
          .acquire([busy, 'free', 'x', 'y'], { wait })
          .catch(() => (state.failedAttempts += 1))
    })()
    const tries = (async () => {
      for (let count = 0; count < 200; count += 1) {
        const lease = await bystander.tryAcquire('free')
        if (!lease) state.failedTries += 1
        await lease?.release()
      }
      state.isDone = true
    })()
    await time.runUntilSettled(Promise.all([attempts, tries]))
    expect(state.failedAttempts).toBeGreaterThan(20)
    expect(state.failedTries).toBe(0)
  },
)

test.each([
  ['the same names', ['a', 'c', 'd']],
  ['overlapping names', ['b', 'c', 'd']],
])('one of two racing tries on %s wins', async (_, rivalNames) => {
  /** Each caller is the first to reach one of the common names. */
  const arrivesFirstAt =
    (first: string): FaultPlan =>
    (op, { name }) =>
      op === 'acquire' && name.endsWith(first) ? { requestMs: 10, replyMs: 20 } : LATENCY
  const { time, locks, createProcess } = createWorld({ plan: arrivesFirstAt('c') })
  const rival = createProcess({
    plan: (...call) => (call[0] === 'release' ? { requestMs: 25 } : arrivesFirstAt('d')(...call)),
  })
  const leases = await time.runUntilSettled(
    Promise.all([locks.tryAcquire(['a', 'c', 'd']), rival.locks.tryAcquire(rivalNames)]),
  )
  expect(leases.map((lease) => lease?.names)).toEqual([['a', 'c', 'd'], undefined])
})

/** Starts a call on `a` to `d`, and takes `c` between its inspection and its batch. */
async function loseRace(wait: number) {
  const world = createWorld({ plan: withLatency })
  const outcome = trackOutcome(world.locks.acquire(['a', 'b', 'c', 'd'], { wait }))
  await world.time.advance((wait === 0 ? 2 : 1) * ROUND_TRIP_MS)
  const rival = await world.peer.locks.acquire('c')
  await world.time.advance(10 * ROUND_TRIP_MS)
  return { place: world, outcome, rival }
}

test('a lost race rolls back the later names, without events', async () => {
  const acquired = collectEvents('holdfast:acquire')
  const otherEvents = [
    collectEvents('holdfast:release'),
    collectEvents('holdfast:acquire-failed'),
    collectEvents('holdfast:lost'),
  ]
  const { place: world, outcome, rival } = await loseRace(Infinity)
  expect(world.calls).toContain('release')
  expect(await getHeldNames(world, ['a', 'b', 'c', 'd'])).toEqual(['a', 'b', 'c'])
  expect(acquired.map(({ lockName }) => lockName)).toEqual(['a', 'c', 'b'])
  expect(otherEvents.flat()).toEqual([])
  await rival.release()
  await world.time.advance(10 * ROUND_TRIP_MS)
  expect(outcome.value?.names).toEqual(['a', 'b', 'c', 'd'])
})

test('a try that loses a race fails once, and leaves nothing', async () => {
  const failed = collectEvents('holdfast:acquire-failed')
  const { place: world, outcome } = await loseRace(0)
  expect(outcome.error).toMatchObject({ ...REFUSED, lockName: 'c' })
  expect(failed).toMatchObject([{ lockName: 'c', code: 'LOCK_BUSY', outcome: 'busy' }])
  expect(await getHeldNames(world, ['a', 'b', 'c', 'd'])).toEqual(['c'])
})

test.each([
  ['early inspection', 5, 10],
  ['batch after an early inspection', 5, 40],
  ['inspection', 33, 40],
  ['batch', 33, 70],
])('abort, close and wait end a call during its %s, and leave nothing', async (_, count, atMs) => {
  const names = createNames(count)
  for (const code of ['ABORTED', 'CLOSED', 'UNAVAILABLE']) {
    const failed = collectEvents('holdfast:acquire-failed')
    const world = createWorld({ plan: withLatency })
    const controller = new AbortController()
    const wait = code === 'UNAVAILABLE' ? atMs : Infinity
    const outcome = trackOutcome(world.locks.acquire(names, { wait, signal: controller.signal }))
    await world.time.advance(atMs)
    if (code === 'ABORTED') controller.abort({ code })
    if (code === 'CLOSED') void world.locks.close()
    await world.time.advance(1)
    expect(outcome.error).toMatchObject({ code })
    expect(failed).toMatchObject([{ code }])
    await world.time.advance(10 * ROUND_TRIP_MS)
    expect(await getHeldNames(world, names)).toEqual([])
  }
})

test.each([5, 33])('none of %i names is requested after the wait has ended', async (count) => {
  const { time, locks, calls } = createWorld({
    plan: (op) => (op === 'inspect' ? { replyMs: 2 * ROUND_TRIP_MS } : LATENCY),
  })
  trackOutcome(locks.acquire(createNames(count), { wait: 1.5 * ROUND_TRIP_MS }))
  await time.advance(10 * ROUND_TRIP_MS)
  expect(calls.filter((op) => op === 'acquire')).toHaveLength(1)
})

test('a wait that ends while a later name is in flight is LOCK_BUSY if an earlier one was held', async () => {
  const { time, locks, peer } = createWorld({ plan: withLatency })
  const held = await peer.locks.acquire('a')
  const outcome = trackOutcome(locks.acquire(['a', 'b'], { wait: 3.5 * ROUND_TRIP_MS }))
  await time.advance(2 * ROUND_TRIP_MS)
  await held.release()
  await time.advance(2 * ROUND_TRIP_MS)
  expect(outcome.error).toMatchObject({ ...TIMED_OUT, lockName: 'b' })
})

test('a wait that ends while a later name is in flight is UNAVAILABLE if none was held', async () => {
  const { time, locks } = createWorld({ plan: withLatency })
  const outcome = trackOutcome(locks.acquire(['a', 'b'], { wait: 1.5 * ROUND_TRIP_MS }))
  await time.advance(2 * ROUND_TRIP_MS)
  expect(outcome.error).toMatchObject({ code: 'UNAVAILABLE', lockName: 'b' })
})

test.each(['inspect', 'acquire'])(
  'a server that hangs at the %s of a batch is an outage',
  async (hangsAt) => {
    for (const options of [{}, { wait: 0 }, { wait: '1m' }] as const) {
      let state: 'before' | 'hung' | 'after' = 'before'
      const { time, locks } = createWorld({
        plan: (op, { name }) => {
          if (state === 'before' && op === hangsAt && name.endsWith('b')) state = 'hung'
          return state === 'hung' ? { lose: 'request', silent: true } : undefined
        },
      })
      collectWarnings()
      const outcome = trackOutcome(locks.acquire(['a', 'b', 'c', 'd'], options))
      await time.advance(5500)
      const isRetried = 'wait' in options && options.wait !== 0
      expect((outcome.error as BackendError | undefined)?.code).toBe(
        isRetried ? undefined : 'UNAVAILABLE',
      )
      state = 'after'
      await time.advance(20_000)
      expect(outcome.value !== undefined).toBe(isRetried)
    }
  },
)

test('names are acquired one at a time if they cannot be inspected', async () => {
  const fail = new BackendError('UNAVAILABLE', 'no reads')
  const { locks } = createWorld({ plan: (op) => (op === 'inspect' ? { fail } : undefined) })
  expect((await locks.acquire(['a', 'b', 'c', 'd'])).names).toEqual(['a', 'b', 'c', 'd'])
  expect((await locks.tryAcquire(['e', 'f', 'g', 'h']))?.names).toEqual(['e', 'f', 'g', 'h'])
})

test('a deadlock is detected through the middle names of batches', async () => {
  const warnings = collectWarnings()
  const { time, locks, peer } = createWorld()
  const [first, second] = [
    ['a', 'b', 'c', 'd'],
    ['e', 'f', 'g', 'h'],
  ]
  const acquireNested = (client: typeof locks, names: string[], inner: string): void =>
    void trackOutcome(client.run(names, async () => client.acquire(await Promise.resolve(inner))))
  acquireNested(locks, first, 'f')
  acquireNested(peer.locks, second, 'b')
  await time.advance(6000)
  expect(warnings.filter((warning) => warning.startsWith('HOLDFAST_DEADLOCK'))).toHaveLength(2)
})

// A round trip of about half the TTL is fast enough for a grant, but too slow for its renewal.
test.each([2, 5])('a call for %i names ends in time at any latency', async (count) => {
  collectWarnings()
  const names = createNames(count)
  for (const wait of [0, 20_000])
    for (let roundTripMs = 200; roundTripMs <= 2600; roundTripMs += 300) {
      const world = createWorld({
        plan: () => ({ requestMs: roundTripMs / 2, replyMs: roundTripMs / 2 }),
      })
      const outcome = trackOutcome(world.locks.run(names, { ttl: '2s', wait }, () => {}))
      await world.time.advance(25_000)
      const scenario = `wait ${wait}, round trip ${roundTripMs}`
      expect(outcome.settled, scenario).toBe(true)
      expect(await getHeldNames(world, names), scenario).toEqual([])
    }
})

test('a try fails if its first lease expires, and a waiter starts over', async () => {
  collectWarnings()
  let latency = { requestMs: 550, replyMs: 550 }
  const { time, locks } = createWorld({ plan: () => latency })
  const attempt = trackOutcome(locks.tryAcquire(['a', 'b'], { ttl: '2s' }))
  const waiting = trackOutcome(locks.acquire(['c', 'd'], { ttl: '2s' }))
  await time.advance(10_000)
  expect(attempt.error).toMatchObject({
    code: 'UNAVAILABLE',
    lockName: 'a',
    message: expect.stringContaining('use a longer ttl, or set wait'),
  })
  expect(waiting.settled).toBe(false)
  latency = LATENCY
  await time.advance(5000)
  expect(waiting.value?.names).toEqual(['c', 'd'])
})

/** Creates a server that is too slow for a TTL of 2 s, until it has been idle for `restMs`. */
function createCongestedWorld(restMs: number): World & { getIdleMs: () => number } {
  let lastCommandAt = 0
  let hasRecovered = false
  const getIdleMs = (): number => world.time.now - lastCommandAt
  const world = createWorld({
    plan: () => {
      hasRecovered ||= getIdleMs() > restMs
      lastCommandAt = world.time.now
      return hasRecovered ? LATENCY : { requestMs: 550, replyMs: 550 }
    },
  })
  return { ...world, getIdleMs }
}

test('a call that keeps losing a lease backs off, so that its own load ends', async () => {
  collectWarnings()
  const { time, locks } = createCongestedWorld(3000)
  const waiting = trackOutcome(locks.acquire(['a', 'b'], { ttl: '2s' }))
  await time.advance(120_000)
  expect(waiting.value?.names).toEqual(['a', 'b'])
})

test.for(['abort', 'close'])('%s ends the backoff of a call that starts over', async (action) => {
  collectWarnings()
  const { time, locks, getIdleMs } = createCongestedWorld(Infinity)
  const controller = new AbortController()
  const waiting = trackOutcome(locks.acquire(['a', 'b'], { ttl: '2s', signal: controller.signal }))
  await time.advance(60_000)
  while (time.now < 120_000 && getIdleMs() < 3000) await time.advance(100)
  expect(getIdleMs()).toBeGreaterThanOrEqual(3000)
  if (action === 'abort') controller.abort()
  else void locks.close()
  await time.advance(10)
  expect(waiting.error).toMatchObject(
    action === 'abort' ? { name: 'AbortError' } : { code: 'CLOSED' },
  )
})

test('a call that backs off tries again before its wait ends', async () => {
  collectWarnings()
  for (let recoversAt = 60_000; recoversAt < 70_000; recoversAt += 1000) {
    let latency = { requestMs: 550, replyMs: 550 }
    const { time, locks } = createWorld({ plan: () => latency })
    const waiting = trackOutcome(locks.acquire(['a', 'b'], { ttl: '2s', wait: recoversAt + 5000 }))
    await time.advance(recoversAt)
    latency = LATENCY
    await time.advance(5000)
    expect(waiting.value?.names, `recovery at ${recoversAt}`).toEqual(['a', 'b'])
  }
})
