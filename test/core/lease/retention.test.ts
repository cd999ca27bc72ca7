/**
 * A lock that `forceRelease` or `close()` takes from its holder stays blocked until that holder has
 * released it, for at most 2 s. `backends/all/time-to-stop.proc.test.ts` has the real servers.
 */

import { describe, expect, test } from 'vitest'
import type { Backend } from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors/errors.ts'
import type { Locks } from '../../../src/index.ts'
import { getDependencies } from '../../../src/locks.ts'
import { sleepFor } from '../../../src/runtime/runtime.ts'
import { interceptCommands } from '../../harness/helpers/commands.ts'
import {
  collectWarnings,
  createWorld,
  type ProcessOptions,
  trackOutcome,
} from '../../harness/helpers/world.ts'

type Kind = 'lock' | 'semaphore' | 'election'
type Held = { readonly signal: AbortSignal; release(): Promise<unknown> }
type Acquire = (locks: Locks) => Promise<Held>

const SILENT = { warn() {}, debug() {} }
const DETACHED = { detached: true, ttl: '1h' } as const
/** The policy of `memory:` frees a lock at once. */
const asServer = (backend: Backend): Backend => ({ ...backend, policy: undefined })
const mutex: Acquire = (locks) => locks.acquire('a')
const semaphore: Acquire = (locks) => locks.semaphore('a', 1).acquire()
const election: Acquire = (locks) => locks.election('a').acquire()
/** How the first holder and the next one acquire the lock. */
const PRIMITIVES: [string, Kind, Acquire, Acquire][] = [
  ['a mutex', 'lock', mutex, mutex],
  ['a read lock', 'lock', (locks) => locks.readWriteLock('a').readLock().acquire(), mutex],
  ['a multi-lock', 'lock', (locks) => locks.acquire(['0', 'a']), mutex],
  ['a semaphore', 'semaphore', semaphore, semaphore],
  ['an election', 'election', election, election],
]

function setUp(holderOptions: ProcessOptions = {}, operatorOptions: ProcessOptions = {}) {
  const world = createWorld({ wrap: asServer, logger: SILENT, ...holderOptions })
  const operator = world.createProcess({ wrap: asServer, ...operatorOptions })
  const clock = world.time.runtime()
  const startedAt = clock.monotonicMs()
  const timeline: [event: string, atMs: number][] = []
  const note = (event: string) => (): void =>
    void timeline.push([event, Math.round(clock.monotonicMs() - startedAt)])
  const force = async (kind: Kind = 'lock'): Promise<boolean> => {
    const { holders } = (await world.peer.locks.admin.inspect('a', { kind }))!
    return operator.locks.admin.forceRelease('a', holders[0]!.fencingToken, { kind })
  }
  /** Starts a holder that releases `stopMs` after its signal has aborted, and queues the next one. */
  const contend = async (stopMs: number, first = mutex, next = mutex): Promise<Held> => {
    const lease = await first(world.locks)
    lease.signal.addEventListener('abort', () => {
      note('aborted')()
      if (stopMs < Infinity) clock.after(stopMs, () => void lease.release())
    })
    void next(world.peer.locks).then(note('next holder'))
    await world.time.flush()
    return lease
  }
  return { ...world, operator, clock, timeline, note, force, contend }
}

describe('forceRelease', () => {
  test.each(PRIMITIVES)('%s stays blocked until its release', async (_, kind, first, next) => {
    const { time, timeline, note, force, contend } = setUp()
    const lease = await contend(700, first, next)
    void force(kind).then(note('resolved'))
    await time.advance(5000)
    expect(timeline).toEqual([
      ['aborted', 0],
      ['next holder', 700],
      ['resolved', 810],
    ])
    expect(lease.signal.reason).toMatchObject({ reason: 'force-released' })
  })

  test('a job stays blocked until its function has ended', async () => {
    const { time, locks, peer, clock, timeline, note, force } = setUp()
    const work = () => sleepFor(clock, 700)
    const running = trackOutcome(locks.job('a', { cron: '@yearly' }, work).run())
    await time.flush()
    void peer.locks.acquire('a').then(note('next holder'))
    void force()
    await time.advance(5000)
    expect(timeline).toEqual([['next holder', 700]])
    expect(running.error).toMatchObject({ reason: 'force-released' })
  })

  test('a holder that never releases blocks its lock for 2 s', async () => {
    const { time, timeline, note, force, contend } = setUp()
    await contend(Infinity)
    void force().then(note('resolved'))
    await time.advance(5000)
    expect(Object.fromEntries(timeline)).toEqual({
      aborted: 0,
      'next holder': 2000,
      resolved: 2000,
    })
  })

  test('the retention ends although the operator has crashed', async () => {
    const { time, operator, timeline, force, contend } = setUp()
    await contend(Infinity)
    void force()
    await time.advance(100)
    operator.runtime.kill()
    await time.advance(5000)
    expect(timeline.at(-1)).toEqual(['next holder', 2000])
  })

  test('the lock is free when the call resolves, although the clock of the server stands still', async () => {
    const { time, locks, serverRuntime, force, isFree } = setUp()
    await locks.acquire('a')
    const now = { monotonicMs: serverRuntime.monotonicMs(), wallMs: serverRuntime.wallMs() }
    Object.assign(serverRuntime, { monotonicMs: () => now.monotonicMs, wallMs: () => now.wallMs })
    expect(await time.runUntilSettled(force())).toBe(true)
    expect(await isFree('a')).toBe(true)
  })

  test('a holder without events is told by its next probe', async () => {
    const { time, timeline, force, contend } = setUp({ plan: 'no-events' })
    await contend(700)
    void force()
    await time.advance(5000)
    expect(timeline).toEqual([
      ['aborted', 1000],
      ['next holder', 1700],
    ])
  })

  test('a release frees the lock even if its holder has not been told yet', async () => {
    const { time, timeline, force, contend } = setUp({ plan: 'no-events' })
    const lease = await contend(Infinity)
    void force()
    await time.advance(300)
    expect(await lease.release()).toBe('lost')
    await time.flush()
    expect(timeline).toEqual([['next holder', 300]])
  })

  test('a holder that is stopping after maxHold keeps its time to stop', async () => {
    const { time, locks, peer, clock, timeline, note, force } = setUp({ ttl: 600 })
    trackOutcome(locks.run('a', { maxHold: 1000 }, () => sleepFor(clock, 3000)))
    void peer.locks.acquire('a').then(note('next holder'))
    await time.advance(1500)
    void force()
    await time.advance(5000)
    expect(timeline).toEqual([['next holder', 3000]])
  })

  test('a detached lease and a waiter are freed at once', async () => {
    const { time, locks, operator, force, isFree } = setUp()
    await locks.acquire('a', DETACHED)
    const waiting = trackOutcome(locks.acquire('a'))
    await time.flush()
    const { waiters } = (await locks.admin.inspect('a'))!
    expect(await operator.locks.admin.forceRelease('a', waiters[0]!.fencingToken)).toBe(true)
    expect(await force()).toBe(true)
    expect([await isFree('a'), waiting.error]).toMatchObject([true, { code: 'FORCE_RELEASED' }])
  })

  test('a grant that no caller has received is freed as soon as its client knows', async () => {
    const plan = (op: string) => (op === 'renew' ? { requestMs: 50 } : undefined)
    const { time, locks, peer, timeline, note, force } = setUp({ plan })
    const holder = await peer.locks.acquire('a')
    const waiting = trackOutcome(locks.acquire('a'))
    await time.flush()
    void peer.locks.acquire('a').then(note('next holder'))
    await holder.release()
    void force()
    await time.advance(5000)
    expect(waiting.error).toMatchObject({ code: 'FORCE_RELEASED' })
    expect(timeline).toEqual([['next holder', 50]])
  })

  test('an outage after the removal does not fail the call', async () => {
    const fail = new BackendError('UNAVAILABLE', 'refused')
    const plan = (op: string) => (op === 'inspect' ? { fail } : undefined)
    const { time, timeline, note, force, contend } = setUp({}, { plan })
    await contend(Infinity)
    void force().then(note('resolved'))
    await time.advance(5000)
    expect(Object.fromEntries(timeline)).toEqual({
      aborted: 0,
      'next holder': 2000,
      resolved: 2000,
    })
  })

  test('a server that falls silent after the removal adds one request timeout', async () => {
    const plan = (op: string) =>
      op === 'inspect' ? ({ lose: 'request', silent: true } as const) : undefined
    const { time, timeline, note, force, contend } = setUp({}, { plan })
    await contend(Infinity)
    void force().then(note('resolved'))
    await time.advance(20_000)
    expect(timeline.at(-1)).toEqual(['resolved', 7000])
  })

  test('a retry after a lost reply finds the retained holder, and succeeds', async () => {
    const plan: ProcessOptions['plan'] = (op, _, count) =>
      op === 'forceRelease' && count === 1 ? { lose: 'reply' } : undefined
    const { time, force, contend } = setUp({}, { plan })
    await contend(Infinity)
    expect(await time.runUntilSettled(force())).toBe(true)
  })
})

test('a release that finds nothing leaves a new holder with the same fencing token alone', async () => {
  const reads: unknown[] = []
  const wrap = (backend: Backend): Backend =>
    interceptCommands(backend, {
      release: async () => false,
      inspect: (command, next) => (reads.push(command), next()),
    })
  const { locks, calls, isFree } = createWorld({ wrap, logger: SILENT })
  const lease = await locks.acquire('a')
  expect(await lease.release()).toBe('lost')
  expect(reads).toMatchObject([{ retainedToken: Number(lease.fencingToken) }])
  expect([calls, await isFree('a')]).toEqual([['acquire', 'release', 'inspect'], false])
})

describe('close()', () => {
  test.each(PRIMITIVES)('%s stays blocked until its release', async (_, _kind, first, next) => {
    const { time, locks, timeline, note, contend } = setUp()
    const lease = await contend(700, first, next)
    void locks.close().then(note('closed'))
    await time.advance(5000)
    expect(timeline).toEqual([
      ['aborted', 0],
      ['next holder', 700],
      ['closed', 700],
    ])
    expect(lease.signal.reason).toMatchObject({ reason: 'closed' })
  })

  test.each<[string, ProcessOptions, number]>([
    ['2 s', {}, 2000],
    ['2 s, although its ttl is shorter', { ttl: 500 }, 2000],
    ['a shorter grace', { grace: 300 }, 300],
    ['no time if grace is 0', { grace: 0 }, 0],
    ['no time with memory:', { wrap: (backend) => backend }, 0],
  ])('a holder that never releases blocks its lock for %s', async (_, options, ms) => {
    const { time, locks, timeline, note, contend } = setUp(options)
    await contend(Infinity)
    void locks.close().then(note('closed'))
    await time.advance(5000)
    expect(Object.fromEntries(timeline)).toEqual({ aborted: 0, 'next holder': ms, closed: ms })
  })

  test.each([
    [1900, []],
    [2100, [expect.stringContaining('the client was closed')]],
  ])('only a late release logs a loss: after %i ms', async (stopMs, expected) => {
    const warnings = collectWarnings()
    const { time, locks, contend } = setUp({ logger: undefined })
    await contend(stopMs, (each) => each.acquire(['0', 'a']))
    void locks.close()
    await time.advance(5000)
    expect(warnings).toEqual(expected)
  })

  test('a process that ends before close() has resolved blocks its lock for 2 s only', async () => {
    const { time, locks, runtime, timeline, contend } = setUp()
    await contend(Infinity)
    void locks.close()
    await time.advance(100)
    runtime.kill()
    await time.advance(20_000)
    expect(timeline.at(-1)).toEqual(['next holder', 2000])
  })

  test('the time to stop is part of grace, and a silent server adds one request timeout', async () => {
    let isSilent = false
    const plan = (op: string) =>
      isSilent && op !== 'close' ? ({ lose: 'request', silent: true } as const) : undefined
    const { time, locks, timeline, note } = setUp({ plan })
    await locks.acquire('a')
    trackOutcome(locks.run('b', () => new Promise(() => {})))
    await time.flush()
    isSilent = true
    void locks.close().then(note('closed'))
    await time.advance(20_000)
    expect(timeline).toEqual([['closed', 10_000]])
  })

  test('waiters, and the names that a multi-lock has so far, are freed at once', async () => {
    const { time, locks, peer, calls, isFree } = setUp()
    await peer.locks.acquire('b')
    const waiting = trackOutcome(locks.acquire(['a', 'b']))
    await time.flush()
    await locks.close()
    expect([await isFree('a'), waiting.error]).toMatchObject([true, { code: 'CLOSED' }])
    expect(calls.filter((op) => op === 'release')).toHaveLength(2)
  })

  test('a lease that its abort listener releases costs one command', async () => {
    const { locks, calls, isFree } = setUp()
    const lease = await locks.acquire('a')
    lease.signal.addEventListener('abort', () => void lease.release())
    await locks.close()
    expect([calls.filter((op) => op !== 'close'), await isFree('a')]).toEqual([
      ['acquire', 'release'],
      true,
    ])
  })

  test.each([
    [700, 700],
    [Infinity, 2000],
  ])('on a signal, a holder that stops in %d ms keeps its lock for %d', async (stopMs, ms) => {
    const { time, locks, timeline, contend } = setUp()
    await contend(stopMs)
    const { shutdown } = getDependencies(locks).client
    void shutdown.drain().then(() => shutdown.terminate())
    await time.advance(5000)
    expect(timeline).toEqual([
      ['aborted', 0],
      ['next holder', ms],
    ])
  })
})
