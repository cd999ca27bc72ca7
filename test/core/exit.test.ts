/** What keeps a process alive, and what it leaves behind, on a simulated event loop. */

import { expect, test } from 'vitest'
import type { Locks } from '../../src/index.ts'
import {
  collectWarnings,
  createWorld,
  type ProcessOptions,
  trackOutcome,
} from '../harness/helpers/world.ts'

const hang = (): Promise<never> => new Promise(() => {})

function setUp(options?: ProcessOptions) {
  const world = createWorld(options)
  const { runtime, time } = world
  const [handles, listeners] = [new Set<object>(), new Set<() => void>()]
  const add = <T>(set: Set<T>, item: T) => (set.add(item), () => void set.delete(item))
  runtime.stayAlive = () => add(handles, {})
  runtime.onBeforeExit = (listener) => add(listeners, listener)
  /** Advances until Node.js would exit. Throws if that takes more than a minute. */
  const runUntilExit = async (): Promise<void> => {
    const until = time.now + 60_000
    do {
      await time.flush()
      while (handles.size > 0)
        if (!(await time.step()) || time.now > until) throw new Error('the process does not exit')
      for (const listener of [...listeners]) listener()
      await time.flush()
    } while (handles.size > 0)
  }
  return { ...world, listeners, runUntilExit }
}

const CALLS: [string, (locks: Locks) => Promise<unknown>][] = [
  ['run', (locks) => locks.run('a', () => {})],
  ['several names', (locks) => locks.acquire(['a', 'b'], { wait: '8s' })],
  ['an election', (locks) => locks.election('a').acquire()],
  ['a job', (locks) => locks.job('a', { cron: '@daily' }, () => {}).run()],
  ['ping', (locks) => locks.ping()],
  ['inspect', (locks) => locks.admin.inspect('a')],
  ['forceRelease', (locks) => locks.admin.forceRelease('a', 1n)],
]

test.for(CALLS)('%s keeps the process alive until its outcome, not for good', async ([, call]) => {
  for (const plan of [() => undefined, 'broken', 'silent'] as const) {
    const { locks, runUntilExit } = setUp({ plan })
    const outcome = trackOutcome(call(locks))
    await runUntilExit()
    expect(outcome.settled).toBe(true)
  }
})

test('the process waits for the cancellation of its waiter', async () => {
  const { locks, peer, runUntilExit } = setUp({
    plan: (op) => (op === 'release' ? { requestMs: 100 } : undefined),
  })
  await peer.locks.acquire('a')
  trackOutcome(locks.acquire('a', { wait: '1s' }))
  await runUntilExit()
  expect(await peer.locks.admin.inspect('a')).toMatchObject({ waiters: [] })
})

test('the cancellation of a detached waiter delays the exit only until it is confirmed', async () => {
  const { locks, peer, time, runUntilExit } = setUp()
  await peer.locks.acquire('a')
  trackOutcome(locks.acquire('a', { wait: '1s', ttl: '1m', detached: true }))
  await runUntilExit()
  expect(time.now).toBeLessThan(2000)
})

test('the retries of a release that is not detached do not delay the exit', async () => {
  const { locks, time, runUntilExit } = setUp({
    plan: (op) => (op === 'release' ? { lose: 'request' } : undefined),
  })
  await locks.run('a', { ttl: '1m' }, () => {})
  await runUntilExit()
  expect(time.now).toBeLessThan(1000)
})

test('the process waits for a late grant, and releases it', async () => {
  const { locks, time, isFree, runtime, runUntilExit } = setUp({
    plan: (op) => (op === 'acquire' ? { requestMs: 1000 } : undefined),
  })
  const controller = new AbortController()
  trackOutcome(locks.acquire('a', { signal: controller.signal }))
  runtime.after(10, () => controller.abort())
  await runUntilExit()
  expect([time.now >= 1000, await isFree('a')]).toEqual([true, true])
})

test('each time that the event loop runs empty, the locks are released', async () => {
  const { locks, time, isFree, runUntilExit } = setUp()
  for (const heldMs of [0, 5000]) {
    const lease = await locks.acquire('a')
    let signal: AbortSignal | undefined
    void locks.run('b', (held) => ((signal = held.signal), hang()))
    await time.advance(heldMs)
    await runUntilExit()
    expect([await isFree('a'), await isFree('b'), lease.state]).toEqual([true, true, 'released'])
    // An unreferenced timer could still resume the function.
    expect(signal?.reason).toMatchObject({ code: 'LEASE_LOST', reason: 'released' })
  }
})

test('a job that the exit interrupts is reported, and a finished one is not', async () => {
  const warnings = collectWarnings()
  const { locks, runUntilExit } = setUp()
  void locks.job('hung', { cron: '@daily' }, hang).run()
  void locks.job('done', { cron: '@daily' }, () => {}).run()
  await runUntilExit()
  expect(warnings).toEqual([expect.stringContaining('"hung" was interrupted')])
})

test('no exit listener remains once no lock is held, or after close', async () => {
  const { locks, time, listeners } = setUp()
  await locks.run('a', () => {})
  await time.advance(60_000)
  expect(listeners.size).toBe(0)
  await Promise.all([locks.acquire('a'), locks.acquire('b')])
  expect(listeners.size).toBe(1)
  await locks.close()
  expect(listeners.size).toBe(0)
})
