/** A function that throws must stop the work that it has started, before the next holder starts. */

import { describe, expect, test } from 'vitest'
import type { BaseLease, Locks } from '../../src/index.ts'
import {
  collectEvents,
  collectWarnings,
  createWorld,
  trackOutcome,
} from '../harness/helpers/world.ts'

type Run = (locks: Locks, fn: (lease: BaseLease) => unknown) => Promise<unknown>

const DAILY = { cron: '@daily' }
const RUNS: [entryPoint: string, run: Run][] = [
  ['run', (locks, fn) => locks.run('a', fn)],
  ['tryRun', (locks, fn) => locks.tryRun('a', fn)],
  ['run on several names', (locks, fn) => locks.run(['a', 'b'], fn)],
  ['tryRun on several names', (locks, fn) => locks.tryRun(['a', 'b'], fn)],
  ['a mutex', (locks, fn) => locks.mutex('a').run(fn)],
  ['a read lock', (locks, fn) => locks.readWriteLock('a').readLock().run(fn)],
  ['a semaphore', (locks, fn) => locks.semaphore('a', 2).tryRun(fn)],
  ['a job', (locks, fn) => locks.job('a', DAILY, ({ lease }) => fn(lease)).run()],
]
const TERM: (typeof RUNS)[number] = ['a term', (locks, fn) => locks.election('a').run(fn)]

describe.each([...RUNS, TERM])('if the function of %s throws', (_, run) => {
  test('its signal aborts before anything is sent, and the caller gets its own error', async () => {
    const warnings = collectWarnings()
    const { locks, time, calls } = createWorld()
    const failure = new Error('broken')
    let abort: unknown
    const running = run(locks, async (lease) => {
      await Promise.resolve()
      const callCount = calls.length
      const { signal } = lease
      signal.addEventListener('abort', () => {
        abort = {
          reason: signal.reason,
          sent: calls.slice(callCount),
          isHeld: lease.remainingMs > 0,
        }
      })
      throw failure
    })
    await expect(time.runUntilSettled(running)).rejects.toBe(failure)
    expect(abort).toEqual({
      reason: expect.objectContaining({ code: 'STOPPED', lockName: 'a', cause: failure }),
      sent: [],
      isHeld: true,
    })
    expect(warnings).toEqual([])
  })

  test('a signal that is first read afterwards has aborted too', async () => {
    const { locks, time } = createWorld()
    let saved: BaseLease | undefined
    const running = run(locks, (lease) => {
      saved = lease
      throw 'not an error'
    })
    await expect(time.runUntilSettled(running)).rejects.toBe('not an error')
    expect(saved?.signal.reason).toMatchObject({ code: 'STOPPED', cause: 'not an error' })
  })
})

test.each(RUNS)(
  'a normal return from %s aborts nothing, so a response stays readable',
  async (_, run) => {
    const { locks, time } = createWorld()
    let signal: AbortSignal | undefined
    await time.runUntilSettled(run(locks, (lease) => void (signal = lease.signal)))
    await time.advance(60_000)
    expect(signal?.aborted).toBe(false)
  },
)

test('the signal aborts while the outcome of a job is still being recorded', async () => {
  const { locks, time } = createWorld({ plan: () => ({ replyMs: 100 }) })
  const times: number[] = []
  const job = locks.job('a', DAILY, ({ signal }) => {
    times.push(time.now)
    signal.addEventListener('abort', () => times.push(time.now))
    throw new Error('broken')
  })
  await expect(time.runUntilSettled(job.run())).rejects.toThrow('broken')
  expect(times).toEqual([times[0], times[0]])
})

test('a started job records and logs its own error, and no interruption', async () => {
  const warnings = collectWarnings()
  const { locks, time } = createWorld()
  let reason: unknown
  locks
    .job('a', DAILY, ({ signal }) => {
      signal.addEventListener('abort', () => (reason = signal.reason))
      throw new RangeError('broken')
    })
    .start({ immediately: true })
  await time.advance(1000)
  expect(reason).toMatchObject({ code: 'STOPPED', cause: { name: 'RangeError' } })
  expect((await locks.admin.inspectJob('a'))?.lastFailure?.error).toEqual({ name: 'RangeError' })
  expect(warnings).toEqual([expect.stringMatching(/^HOLDFAST_JOB_FAILED: .*Z: broken$/)])
})

test('a sibling that waits for another lock is canceled, which is no error in the metrics', async () => {
  const failures = collectEvents('holdfast:acquire-failed')
  const { locks, peer, time } = createWorld()
  await peer.locks.acquire('b')
  let sibling: ReturnType<typeof trackOutcome> | undefined
  const running = locks.run('a', ({ signal }) => {
    sibling = trackOutcome(locks.acquire('b', { signal }))
    throw new Error('broken')
  })
  await expect(time.runUntilSettled(running)).rejects.toThrow('broken')
  expect(sibling?.error).toMatchObject({ code: 'STOPPED' })
  expect(failures).toMatchObject([{ lockName: 'b', outcome: 'aborted' }])
})
