import { describe, expect, test } from 'vitest'
import { Listeners } from '../../../src/backend-kit/listeners.ts'
import type { Backend, Command, NewServerEvent } from '../../../src/contract.ts'
import type { Locks } from '../../../src/locks.ts'
import {
  collectEvents,
  collectWarnings,
  createWorld,
  type ProcessOptions,
  trackOutcome,
} from '../../harness/helpers/world.ts'

const CAUSE = 'was restarted or promoted, so no new holder may start for 2.0 s'

/** Returns a world whose processes, except for `peer`, can be told of a new server. */
function setUp(options: ProcessOptions = {}) {
  const listeners = new Listeners()
  const sent: Command[] = []
  let beforeNextBatch: (() => void) | undefined
  const wrap = (backend: Backend): Backend => ({
    ...backend,
    execute(commands) {
      beforeNextBatch?.()
      beforeNextBatch = undefined
      sent.push(...commands)
      return backend.execute(commands)
    },
    subscribe(listener) {
      const stops = [listeners.add(listener), backend.subscribe(listener)]
      return () => stops.forEach((stop) => stop())
    },
  })
  const world = createWorld({ ...options, wrap })
  const report = (event: Partial<NewServerEvent> = {}): void =>
    listeners.emit({ type: 'new-server', ageMs: 0, ...event })
  return {
    ...world,
    sent,
    report,
    /** Reports the server with the next command, as a backend does that has just connected. */
    reportLate: (event?: Partial<NewServerEvent>) => void (beforeNextBatch = () => report(event)),
    createClient: () => world.createProcess({ wrap }).locks,
  }
}

const STARTS: Record<string, (locks: Locks, onStart: () => void) => Promise<unknown>> = {
  run: (locks, onStart) => locks.run('a', onStart),
  tryRun: (locks, onStart) => locks.tryRun('a', onStart),
  'a short ttl': (locks, onStart) => locks.run('a', { ttl: '300ms' }, onStart),
  'a detached lease': (locks, onStart) =>
    locks.acquire('a', { detached: true, ttl: '1m' }).then(onStart),
  'a reader': (locks, onStart) => locks.readWriteLock('a').readLock().run(onStart),
  'a permit': (locks, onStart) => locks.semaphore('a', 3).run(onStart),
  'a multi-lock': (locks, onStart) => locks.run(['a', 'b', 'c', 'd', 'e'], onStart),
  'a try of a multi-lock': (locks, onStart) => locks.tryRun(['a', 'b', 'c', 'd'], onStart),
  'a leader': (locks, onStart) => locks.election('a').acquire().then(onStart),
  'a job': (locks, onStart) => locks.job('a', { cron: '@daily' }, onStart).run(),
}

describe.for(['report', 'reportLate'] as const)('with %s', (method) => {
  test.for(Object.keys(STARTS))('%s starts when the delay ends, and not before', async (kind) => {
    const world = setUp()
    let startCount = 0
    world[method]()
    const outcome = trackOutcome(STARTS[kind]!(world.locks, () => void (startCount += 1)))
    await world.time.advance(1999)
    expect(startCount).toBe(0)
    await world.time.advance(2)
    expect(startCount).toBe(1)
    expect(outcome).toMatchObject({ settled: true })
    expect(outcome.error).toBeUndefined()
  })

  test('a wait that ends in the delay names the cause, and no try is skipped for it', async () => {
    const world = setUp()
    const { time, locks, createClient } = world
    const [second, third] = [createClient(), createClient()]
    world[method]()
    const heldBack = trackOutcome(locks.run('a', { wait: '1s' }, () => 'ran'))
    await time.advance(100)
    const behind = trackOutcome(second.run('a', { wait: '500ms' }, () => 'ran'))
    const tried = trackOutcome(third.tryRun('a', () => 'ran'))
    const impatient = trackOutcome(third.tryRun('b', { wait: '500ms' }, () => 'ran'))
    await time.advance(2000)
    for (const { error } of [heldBack, behind, impatient])
      expect(error).toMatchObject({ code: 'UNAVAILABLE', message: expect.stringContaining(CAUSE) })
    expect(tried).toMatchObject({ value: { value: 'ran' } })
  })
})

test('a try that is refused in the delay asks again after it', async () => {
  const { time, locks, peer, reportLate } = setUp()
  const [brief] = [await peer.locks.acquire('a'), await peer.locks.acquire('b')]
  reportLate()
  const tries = ['a', 'b'].map((name) => trackOutcome(locks.tryAcquire(name)))
  await time.advance(1000)
  await brief.release()
  await time.advance(1010)
  expect(tries).toMatchObject([{ value: { name: 'a' } }, { value: undefined, settled: true }])
})

test('a client that comes late waits only for the rest of the delay', async () => {
  const { time, locks, report } = setUp()
  report({ ageMs: 60_000 })
  await locks.run('a', () => {})
  report({ ageMs: 1700 })
  const outcome = trackOutcome(locks.acquire('a'))
  await time.advance(299)
  expect(outcome.settled).toBe(false)
  await time.advance(2)
  expect(outcome.value?.name).toBe('a')
})

test('only the shard of the new server is delayed', async () => {
  const { time, locks, report } = setUp()
  report({ serves: (name) => name === 'lock:a' })
  const outcomes = ['a', 'b'].map((name) => trackOutcome(locks.acquire(name)))
  await time.flush()
  expect(outcomes.map(({ settled }) => settled)).toEqual([false, true])
})

test('holders keep their locks, and waiters their order', async () => {
  const { time, locks, createClient, report } = setUp()
  const [holder, leaving] = [await locks.acquire('kept'), await locks.acquire('a')]
  const served: number[] = []
  for (const index of [0, 1, 2, 3]) {
    void createClient().run('a', () => served.push(index))
    await time.flush()
  }
  report()
  await leaving.release()
  await time.advance(1999)
  expect(served).toEqual([])
  await time.advance(10)
  expect(served).toEqual([0, 1, 2, 3])
  expect(holder.signal.aborted).toBe(false)
})

test('a client checks all its locks at once, the newest first', async () => {
  const { time, locks, report, sent } = setUp({ maxInFlight: 4 })
  const names = Array.from({ length: 50 }, (_, index) => `n${index}`)
  for (const name of names) {
    await locks.acquire(name)
    await time.advance(1)
  }
  sent.length = 0
  report()
  await time.advance(10)
  const renewed = sent.flatMap((command) => (command.op === 'renew' ? command.ref.name : []))
  expect(renewed).toEqual(names.map((name) => `lock:${name}`).toReversed())
})

test.for(['abort', 'close'])('%s ends a call in the delay, and frees its lock', async (how) => {
  const { time, locks, reportLate, isFree } = setUp()
  const controller = new AbortController()
  const { signal } = controller
  reportLate()
  const calls = [locks.acquire('a', { signal }), locks.tryAcquire('b', { signal })].map(
    trackOutcome,
  )
  await time.advance(100)
  if (how === 'abort') controller.abort()
  else void locks.close()
  await time.advance(10)
  const error = how === 'abort' ? { name: 'AbortError' } : { code: 'CLOSED' }
  expect(calls).toMatchObject([{ error }, { error }])
  expect([await isFree('a'), await isFree('b')]).toEqual([true, true])
})

test('no job looks overdue or busy because of the delay', async () => {
  const warnings = collectWarnings()
  const { time, locks, createClient, report, peer } = setUp()
  const runs: string[] = []
  const jobs = [locks, createClient()].map((each) =>
    each.job('tick', { cron: '* * * * * *' }, () => void runs.push('ran')),
  )
  const blocker = await peer.locks.acquire('tick')
  const outcomes = jobs.map((job) => trackOutcome(job.run({ wait: '10s' })))
  await time.advance(100)
  report()
  await blocker.release()
  await time.advance(1900)
  expect(runs).toEqual([])
  expect(await peer.locks.admin.inspect('tick')).toBeUndefined()
  await time.advance(200)
  expect(outcomes.map(({ value }) => value?.status)).toEqual(['ran', 'done'])
  expect(warnings.join()).not.toContain('OVERDUE')
})

describe('while the backend looks for evidence', () => {
  test.for(Object.keys(STARTS))('%s waits, and needs no timer to start', async (kind) => {
    const queued = collectEvents('holdfast:queued')
    const { time, locks, reportLate } = setUp()
    const { promise, resolve } = Promise.withResolvers<void>()
    let startCount = 0
    reportLate({ pendingEvidence: promise })
    void STARTS[kind]!(locks, () => void (startCount += 1))
    await time.flush()
    expect(startCount).toBe(0)
    resolve()
    await time.flush()
    expect(startCount).toBe(1)
    expect(queued).toEqual([])
  })

  test('the time counts against no wait', async () => {
    const { time, locks, reportLate } = setUp()
    const { promise, resolve } = Promise.withResolvers<void>()
    reportLate({ pendingEvidence: promise })
    const single = Array.from({ length: 40 }, () => locks.run('a', { wait: '50ms' }, () => {}))
    const multi = locks.run(['b', 'c', 'd', 'e'], { wait: '450ms' }, () => {})
    const outcome = trackOutcome(Promise.all([...single, multi]))
    await time.advance(450)
    resolve()
    await time.advance(10)
    expect(outcome.value).toHaveLength(41)
  })

  test('evidence starts the whole delay', async () => {
    const { time, locks, reportLate, report } = setUp()
    const { promise, resolve } = Promise.withResolvers<void>()
    reportLate({ pendingEvidence: promise })
    const outcome = trackOutcome(locks.acquire('a'))
    await time.advance(450)
    report({ ageMs: 300 })
    resolve()
    await time.advance(1699)
    expect(outcome.settled).toBe(false)
    await time.advance(2)
    expect(outcome.value?.name).toBe('a')
  })
})
