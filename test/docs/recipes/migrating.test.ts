/**
 * Runs each snippet that converts the duration of another library's lock, on simulated time. The
 * converted lock must exclude a rival for as long as the old one could.
 */

import { describe, expect, test } from 'vitest'
import { connect } from '../../../src/index.ts'
import { memoryBackend, simulatedTime } from '../../../src/testing/index.ts'
import { readSnippet } from '../../../tools/docs/pages.ts'
import { PRODUCTION_OPTIONS } from '../../harness/helpers/production-options.ts'
import { readAsJavaScript, runModule } from './helpers/run-module.ts'

const NAME = 'account:1'

interface Conversion {
  readonly title: string
  /** A program that takes the converted lock, and keeps it. */
  readonly code: string
  readonly durationMs: number
  /** Whether the old lock was renewed, possibly just before the fault. */
  readonly isRenewed: boolean
  readonly isLeftToExpire?: boolean
}

/** The calls of the functions in each snippet that converts durations. */
const CALLS = {
  'redlock-durations': [
    { call: 'runRenewed([a, b], duration, fn)', isRenewed: true },
    { call: 'acquireFixed(name, duration)', isRenewed: false },
    { call: 'acquireUntilExpiry(name, duration)', isRenewed: false, isLeftToExpire: true },
    { call: 'acquireExtensible(name, duration)', isRenewed: false },
    { call: 'extend(await acquireExtensible(name, duration / 2), duration)', isRenewed: false },
  ],
  'redis-semaphore-durations': [
    { call: 'acquireRenewed(name, duration)', isRenewed: true },
    { call: 'acquireFixed(name, duration)', isRenewed: false },
    { call: 'acquireUntilExpiry(name, duration)', isRenewed: false, isLeftToExpire: true },
  ],
}

const convertedCalls = Object.entries(CALLS).flatMap(([id, calls]) =>
  calls.flatMap(({ call, ...oldLock }) =>
    // One duration on each side of the default TTL.
    [5000, 60_000].map((durationMs): Conversion => ({
      title: `${id}: ${call}, for ${durationMs} ms`,
      code: `${readSnippet(id)}\nawait ${call}`,
      durationMs,
      ...oldLock,
    })),
  ),
)

const examples = [
  { before: 'redlock-before', after: 'redlock-after', isRenewed: true },
  { before: 'redis-semaphore-before', after: 'redis-semaphore-after', isRenewed: true },
  { before: 'set-nx-before', after: 'set-nx-after', isRenewed: false },
].map(({ before, after, isRenewed }): Conversion => ({
  title: after,
  code: `${readAsJavaScript(after)}\nawait saveAccount(1)`,
  durationMs: Number(/(\d+)_000/.exec(readSnippet(before))![1]) * 1000,
  isRenewed,
}))

/** Creates a client with the options of the production guide, and its rival. */
function createWorld(durationMs = 30_000) {
  const time = simulatedTime()
  const backend = memoryBackend({ clocks: time.runtime() })
  const runtime = time.runtime()
  const locks = connect(backend, { ...PRODUCTION_OPTIONS, runtime })
  const rival = connect(backend, { runtime: time.runtime() })
  const hang = () => new Promise(() => {})
  const variables = { name: NAME, a: NAME, b: 'other', duration: durationMs }
  const start = (code: string, scope?: object) =>
    runModule(code, { ...variables, locks, connect: () => locks, fn: hang, save: hang, ...scope })
  const tryToEnter = async () =>
    (await time.runUntilSettled(rival.tryRun(NAME, () => {}))) ? 'ran' : 'busy'
  return { time, runtime, locks, rival, start, tryToEnter }
}

test.each(Object.entries(CALLS))('each function of %s has a test', (id, calls) => {
  const names = readSnippet(id).match(/(?<=^export const )\w+/gm)
  expect(new Set(names)).toEqual(new Set(calls.map(({ call }) => call.split('(')[0])))
})

describe.each([...convertedCalls, ...examples])('$title', (conversion) => {
  const { code, durationMs, isRenewed, isLeftToExpire } = conversion
  const faults = isLeftToExpire ? ['stall', 'crash', 'close'] : ['stall', 'crash']

  test.each(faults)('lasts as long as the old lock after a %s, and then ends', async (fault) => {
    for (const fraction of [0, 0.25, 0.44, 0.85, 0.99]) {
      const { time, runtime, locks, start, tryToEnter } = createWorld(durationMs)
      void start(code)

      await time.advance(fraction * durationMs)
      if (fault === 'stall') runtime.pause()
      else if (fault === 'crash') runtime.kill()
      else await time.runUntilSettled(locks.close())

      const oldLockUntil = (isRenewed ? time.now : 0) + durationMs
      await time.advance(oldLockUntil - 1 - time.now)
      expect(await tryToEnter(), `a ${fault} after ${fraction} of the duration`).not.toBe('ran')
      await time.advance(durationMs + 15_000)
      expect(await tryToEnter()).toBe('ran')
    }
  })
})

const bothLocks = `${readSnippet('both-locks')}\nawait saveAccount(1)`

test.each([
  ...[...convertedCalls, ...examples].filter(({ isRenewed }) => isRenewed),
  { title: 'maxHold: Infinity', code: 'await locks.acquire(name, { maxHold: Infinity })' },
  { title: 'pg_advisory_lock', code: bothLocks },
  {
    title: 'proper-lockfile',
    code: `${readSnippet('from-proper-lockfile')}\nawait saveFile(name)`,
  },
])("$title: the client's maxHold does not end a lock that had no limit", async ({ code }) => {
  const { time, start, tryToEnter } = createWorld()
  void start(code, {
    withAdvisoryLock: (_id: number, callback: () => unknown) => callback(),
    lstatSync: () => ({}),
    realpathSync: String,
    relative: () => NAME,
  })
  await time.advance(600_000)
  expect(await tryToEnter()).toBe('busy')
})

test("the client's wait does not end a wait that had no limit", async () => {
  const { time, rival, start } = createWorld()
  const lease = await time.runUntilSettled(rival.acquire(NAME, { maxHold: Infinity }))
  const outcome = start('await locks.acquire(name, { wait: Infinity })').then(() => 'held', String)
  await time.advance(600_000)
  await time.runUntilSettled(lease.release())
  expect(await time.runUntilSettled(outcome)).toBe('held')
})

test.each(['returns', 'throws'])(
  'holding both locks: after a lost lease, the old lock is held until the work %s',
  async (end) => {
    const { time, rival, start } = createWorld()
    let isOldLockHeld = true
    let finish = (): void => {}
    const outcome = start(bothLocks, {
      withAdvisoryLock: (_id: number, callback: () => Promise<void>) =>
        callback().finally(() => (isOldLockHeld = false)),
      async save() {
        await new Promise<void>((resolve) => (finish = resolve))
        if (end === 'throws') throw new Error('the work failed')
      },
    }).catch((error) => error.code ?? error.message)
    await time.advance(1000)
    const { holders } = (await time.runUntilSettled(rival.admin.inspect(NAME)))!
    await time.runUntilSettled(rival.admin.forceRelease(NAME, holders[0]!.fencingToken))
    await time.advance(600_000)
    expect(isOldLockHeld).toBe(true)
    finish()
    const expected = end === 'throws' ? 'the work failed' : 'LEASE_LOST'
    expect(await time.runUntilSettled(outcome)).toBe(expected)
    expect(isOldLockHeld).toBe(false)
  },
)
