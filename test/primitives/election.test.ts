import { expect, test } from 'vitest'
import { capRetryAfterForPolling } from '../../src/backend-kit/reply-decoder.ts'
import type { Backend } from '../../src/contract.ts'
import { HoldfastError, type Lease, LeaseLostError } from '../../src/index.ts'
import { TIMED_OUT } from '../harness/helpers/busy-errors.ts'
import { interceptCommands } from '../harness/helpers/commands.ts'
import { collectWarnings, createWorld, trackOutcome, type World } from '../harness/helpers/world.ts'

test('the first candidate leads, and the next one when it resigns', async () => {
  const { time, locks, peer } = createWorld()
  const first = await locks.election('a').acquire({ label: 'http://one' })
  expect(first.mode).toBe('leader')
  const second = trackOutcome(peer.locks.election('a').acquire({ label: 'http://two' }))
  await time.advance(60_000)
  expect(second.settled).toBe(false)
  expect(await locks.election('a').leader()).toMatchObject({
    fencingToken: first.fencingToken,
    owner: { label: 'http://one' },
  })
  expect(await first.release()).toBe('released')
  await time.advance(1)
  expect(second.value?.fencingToken).toBeGreaterThan(first.fencingToken)
  expect(await locks.election('a').leader()).toMatchObject({
    owner: { host: 'host-2', label: 'http://two' },
  })
})

/** Makes a backend behave as behind PgBouncer or twemproxy. */
const withoutEvents = (backend: Backend): Backend => ({
  ...interceptCommands(backend, { renew: (_, next) => next().then(capRetryAfterForPolling) }),
  subscribe: () => () => {},
})

test.each([
  ['election', 500],
  ['mutex', 50],
] as const)('without events, the next in line for the %s polls every %d ms', async (kind, ms) => {
  const { time, locks, peer, calls } = createWorld({ wrap: withoutEvents })
  const first = await peer.locks[kind]('a').acquire()
  const next = trackOutcome(locks[kind]('a').acquire())
  await time.advance(10_000)
  calls.length = 0
  await time.advance(10_000)
  expect(calls.filter((op) => op === 'renew')).toHaveLength(10_000 / ms)
  await first.release()
  await time.advance(ms)
  expect(next.value).toBeDefined()
})

test("a standby polls at the leader's expiry, even right after another poll", async () => {
  const { time, locks, createProcess } = createWorld()
  const leader = createProcess({
    wrap: (backend) => {
      const hang = () => new Promise<never>(() => {})
      return interceptCommands(backend, { renew: hang, release: hang, inspect: hang })
    },
  })
  await leader.locks.election('a').acquire({ ttl: 4100 })
  const next = trackOutcome(locks.election('a').acquire())
  await time.advance(4110)
  expect(next.value).toBeDefined()
})

test('there is no leader during the grace period after the maxHold of a leader', async () => {
  const { time, locks, peer } = createWorld()
  await locks.election('a').acquire({ maxHold: '1m' })
  const next = trackOutcome(peer.locks.election('a').acquire())
  await time.advance(61_000)
  expect(await peer.locks.election('a').leader()).toBeUndefined()
  await time.advance(3000)
  expect(await peer.locks.election('a').leader()).toBeUndefined()
  expect(next.settled).toBe(false)
  await time.advance(1100)
  expect(next.settled).toBe(true)
})

test('each term of a campaign has its own fencing token, and a stop resigns', async () => {
  const { time, locks, peer } = createWorld()
  const fencingTokens: bigint[] = []
  const observedTokens: unknown[] = []
  const candidate = locks.election('a').campaign({
    async onStartedLeading(term) {
      fencingTokens.push(term.fencingToken)
      observedTokens.push((await peer.locks.election('a').leader())?.fencingToken)
      await (fencingTokens.length === 3 ? candidate.stop() : term.release())
    },
  })
  await time.runUntilSettled(candidate.done)
  expect(new Set(fencingTokens).size).toBe(3)
  expect(observedTokens).toEqual(fencingTokens)
  expect(await peer.locks.election('a').leader()).toBeUndefined()
})

test('a campaign ends when its signal aborts, both in a term and in the queue', async () => {
  const { time, locks, peer } = createWorld()
  const leader = await peer.locks.election('a').acquire()
  const controller = new AbortController()
  const states: string[] = []
  const candidate = locks.election('a').campaign({
    signal: controller.signal,
    onStartedLeading(term) {
      states.push(term.state)
      controller.abort()
    },
  })
  const done = trackOutcome(candidate.done)
  await time.advance(1000)
  await leader.release()
  await time.advance(10)
  expect([done.settled, done.error, states]).toEqual([true, undefined, ['held']])
  const secondController = new AbortController()
  await peer.locks.election('a').acquire()
  const waiter = locks
    .election('a')
    .campaign({ onStartedLeading() {}, signal: secondController.signal })
  await time.flush()
  secondController.abort('enough')
  await expect(waiter.done).resolves.toBeUndefined()
})

test('an idle election of three candidates sends fewer than three commands a second', async () => {
  const { time, createProcess } = createWorld()
  const processes = [createProcess(), createProcess(), createProcess()]
  const candidates = processes.map(({ locks }) =>
    locks.election('a').campaign({ onStartedLeading() {} }),
  )
  const countCommands = (): number => processes.flatMap(({ calls }) => calls).length
  await time.advance(10_000)
  const countBefore = countCommands()
  await time.advance(60_000)
  expect(candidates.map(({ isLeader }) => isLeader)).toEqual([true, false, false])
  // It sends 2.2, and 5.2 if the standbys poll like the waiters of a lock.
  expect((countCommands() - countBefore) / 60).toBeLessThan(3)
})

test('a standby polls only twice a second, even if a backend without events asks for more', async () => {
  const { time, locks, peer, calls } = createWorld({
    wrap: (backend) =>
      interceptCommands(backend, {
        renew: async (_, next) => ({ ...(await next()), retryAfterMs: 50 }),
      }),
  })
  await peer.locks.election('a').acquire()
  trackOutcome(locks.election('a').acquire())
  await time.advance(60_000)
  expect(calls.filter((op) => op === 'renew').length).toBeLessThanOrEqual(2 * 60)
})

test('wait limits the wait for a single term', async () => {
  const { time, locks, peer } = createWorld()
  await peer.locks.election('a').acquire()
  await expect(
    time.runUntilSettled(locks.election('a').acquire({ wait: '1s' })),
  ).rejects.toMatchObject(TIMED_OUT)
  expect(await locks.election('a').tryAcquire()).toBeUndefined()
})

test('an observer without notifications sees the leader, and each change within a second', async () => {
  const { time, locks, peer } = createWorld({ plan: 'no-events' })
  const controller = new AbortController()
  const labels: (string | null | undefined)[] = []
  const observing = trackOutcome(
    (async () => {
      for await (const leader of locks.election('a').observe({ signal: controller.signal }))
        labels.push(leader ? leader.owner.label : null)
    })(),
  )
  await time.advance(10)
  const term = await peer.locks.election('a').acquire({ label: 'one' })
  await time.advance(1000)
  await term.release()
  await time.advance(1000)
  await peer.locks.election('a').acquire()
  await time.advance(1000)
  expect(labels).toEqual([null, 'one', null, undefined])
  controller.abort()
  await time.advance(1)
  expect([observing.settled, observing.error]).toEqual([true, undefined])
})

test('an observer ends when the locks are closed', async () => {
  const { time, locks } = createWorld()
  const observer = locks.election('a').observe()
  await time.runUntilSettled(observer.next())
  const next = observer.next()
  await locks.close()
  expect(await next).toEqual({ done: true, value: undefined })
})

test('run leads while its function runs', async () => {
  const { locks, peer } = createWorld({ ttl: '30s' })
  const value = await locks.election('a').run({ label: 'here' }, async (term) => {
    term.assertHeld()
    await term.renew()
    expect([term.remainingMs > 20_000, term.waited, term.waitedMs]).toEqual([true, false, 0])
    return (await peer.locks.election('a').leader())?.owner.label
  })
  expect(value).toBe('here')
  const term = await locks.election('a').acquire()
  await term[Symbol.asyncDispose]()
  expect(await locks.election('a').leader()).toBeUndefined()
})

test.for<[string, (locks: World['locks'], callback: (term: Lease) => void) => Promise<unknown>]>([
  ['run', (locks, callback) => locks.election('a').run(callback)],
  [
    'acquire',
    async (locks, callback) => {
      await using term = await locks.election('a').acquire()
      callback(term)
    },
  ],
  [
    'campaign',
    (locks, callback) => {
      const candidate = locks.election('a').campaign({
        onStartedLeading(term) {
          callback(term)
          return term.release()
        },
        onStoppedLeading: () => candidate.stop(),
      })
      return candidate.done
    },
  ],
])('%s: a resignation aborts the signal before the release is sent', async ([, lead]) => {
  const order: string[] = []
  const { locks } = createWorld({
    wrap: (backend) =>
      interceptCommands(backend, {
        release(_, next) {
          order.push('release')
          return next()
        },
      }),
  })
  let reason: unknown
  await lead(locks, (term) =>
    term.signal.addEventListener('abort', () => {
      reason = term.signal.reason
      order.push(`abort while ${term.state}`)
    }),
  )
  expect(order).toEqual(['abort while held', 'release'])
  expect(reason).toBeInstanceOf(HoldfastError)
  expect(reason).toMatchObject({
    code: 'STOPPED',
    message: expect.stringContaining('has resigned'),
    lockName: 'a',
  })
})

test('a release aborts the signal of a term, but not that of a lock', async () => {
  const { locks, calls } = createWorld()
  const [term, lease] = [await locks.election('a').acquire(), await locks.acquire('a')]
  const { signal } = lease
  term.signal.addEventListener('abort', () => void term.release())
  expect([await term.release(), await lease.release()]).toEqual(['released', 'released'])
  expect([term.signal.aborted, signal.aborted, lease.signal.aborted]).toEqual([true, false, false])
  expect(calls.filter((call) => call === 'release')).toHaveLength(2)
})

test('a release after the deadline reports the loss, even before the expiry timer fires', async () => {
  const { time, locks, runtime } = createWorld()
  const term = await locks.election('a').acquire()
  const { signal } = term
  runtime.pause()
  await time.advance(60_000)
  void term.release()
  expect(signal.reason).toBeInstanceOf(LeaseLostError)
})

/** Leads with a callback that runs until `finish` is called, with a second candidate waiting. */
async function leadUntilFinished({ time, locks, peer }: World) {
  const stop = new AbortController()
  const terms: Lease[] = []
  let finish = (): void => {}
  const candidate = locks.election('a').campaign({
    signal: stop.signal,
    onStartedLeading(term) {
      terms.push(term)
      return new Promise<void>((resolve) => (finish = resolve))
    },
  })
  const done = trackOutcome(candidate.done)
  await time.advance(1)
  const next = trackOutcome(peer.locks.election('a').acquire())
  await time.advance(1)
  return { stop, terms, done, next, signal: terms[0]!.signal, finish: () => finish() }
}

test('the signal of a campaign stops the leader, which holds the lease until its work has ended', async () => {
  const warnings = collectWarnings()
  const world = createWorld()
  const { stop, terms, done, next, signal, finish } = await leadUntilFinished(world)
  stop.abort('SIGTERM')
  expect(signal.reason).toBeInstanceOf(HoldfastError)
  expect(signal.reason).toMatchObject({
    code: 'STOPPED',
    message: expect.stringContaining('was asked to stop'),
    cause: 'SIGTERM',
  })
  await world.time.advance(4000)
  expect([terms[0]!.state, next.settled]).toEqual(['held', false])
  finish()
  await world.time.advance(1)
  expect([done.settled, done.error, next.settled, terms.length]).toEqual([true, undefined, true, 1])
  await world.time.advance(60_000)
  expect(warnings).toEqual([])
})

test('a leader that ignores the request to stop keeps its lease, and causes one warning', async () => {
  const warnings = collectWarnings()
  const world = createWorld()
  const { stop, terms, next } = await leadUntilFinished(world)
  stop.abort()
  await world.time.advance(600_000)
  expect([terms[0]!.state, next.settled]).toEqual(['held', false])
  expect(warnings).toEqual([
    expect.stringMatching(/^HOLDFAST_GRACE_PERIOD_EXCEEDED: the leader of "a" is still running/),
  ])
})

test('a leader that keeps running after a loss is reported', async () => {
  const warnings = collectWarnings()
  const world = createWorld()
  const { terms } = await leadUntilFinished(world)
  await world.peer.locks.admin.forceRelease('a', terms[0]!.fencingToken, { kind: 'election' })
  await world.time.advance(60_000)
  expect(warnings).toEqual([
    expect.stringMatching(/LEASE_LOST: .* force-released/),
    expect.stringMatching(/GRACE_PERIOD_EXCEEDED: .* is not a candidate/),
  ])
})

test('close and a loss have abort reasons of their own', async () => {
  const closingWorld = createWorld()
  const closed = await leadUntilFinished(closingWorld)
  void closingWorld.locks.close()
  expect(closed.signal.reason).toMatchObject({ code: 'CLOSED' })

  const losingWorld = createWorld()
  const lost = await leadUntilFinished(losingWorld)
  await losingWorld.peer.locks.admin.forceRelease('a', lost.terms[0]!.fencingToken, {
    kind: 'election',
  })
  await losingWorld.time.advance(1)
  expect(lost.signal.reason).toMatchObject({ code: 'LEASE_LOST', reason: 'force-released' })
})

test('a stop at any moment around the grant never starts a term that cannot be stopped', async () => {
  for (let microtasks = 0; microtasks < 60; microtasks += 1) {
    const { time, locks, peer } = createWorld()
    const stop = new AbortController()
    const { done } = locks.election('a').campaign({ onStartedLeading() {}, signal: stop.signal })
    for (let step = 0; step < microtasks; step += 1) await Promise.resolve()
    stop.abort()
    await time.runUntilSettled(done, 1)
    await time.advance(1)
    expect(await peer.locks.election('a').leader()).toBeUndefined()
  }
})

/** Collects the labels of the leaders that an observer yields. */
function observeLabels(locks: World['locks'], afterEach = async (): Promise<void> => {}) {
  const labels: (string | undefined)[] = []
  void (async () => {
    for await (const leader of locks.election('a').observe()) {
      labels.push(leader?.owner.label)
      await afterEach()
    }
  })()
  return labels
}

test('an observer is notified of each change long before its next poll, and only reads', async () => {
  const { time, locks, peer, createProcess, calls } = createWorld()
  const labels = observeLabels(locks)
  await time.advance(1)
  const first = await peer.locks.election('a').acquire({ label: 'one' })
  const second = createProcess().locks.election('a').acquire({ label: 'two' })
  await time.advance(1)
  await first.release()
  await time.advance(1)
  await (await second).release()
  await time.advance(1)
  expect(labels).toEqual([undefined, 'one', 'two', undefined])
  expect(new Set(calls)).toEqual(new Set(['inspect', 'event']))
})

test('a notification is not lost while a poll is in flight or the consumer is busy', async () => {
  const slowReplies = createWorld({
    plan: (op) => (op === 'inspect' ? { replyMs: 50 } : undefined),
  })
  const slowConsumer = createWorld()
  const pause = () => new Promise<void>((resolve) => slowConsumer.runtime.after(50, resolve))
  for (const [{ time, locks, peer }, afterEach] of [
    [slowReplies],
    [slowConsumer, pause],
  ] as const) {
    const labels = observeLabels(locks, afterEach)
    await time.advance(10)
    await peer.locks.election('a').acquire({ label: 'one' })
    await time.advance(200)
    expect(labels).toEqual([undefined, 'one'])
  }
})

test('only elections are announced, and an observer that has ended no longer watches', async () => {
  const announced: string[] = []
  let watchCount = 0
  const { time, locks } = createWorld({
    wrap: (backend) => ({
      ...backend,
      announce: (name) => void announced.push(name),
      watch() {
        watchCount += 1
        return () => (watchCount -= 1)
      },
    }),
  })
  await locks.run('a', () => {})
  await locks.election('a').run(() => {})
  expect(announced).toEqual(['election:a', 'election:a'])
  const observer = locks.election('a').observe()
  await time.runUntilSettled(observer.next())
  expect(watchCount).toBe(1)
  await observer.return?.()
  expect(watchCount).toBe(0)
})
