/** Runs both halves of each snippet that shows a common mistake, on simulated time. */

import { expect, test } from 'vitest'
import { connect } from '../../../src/index.ts'
import { memoryBackend, simulatedTime } from '../../../src/testing/index.ts'
import { readSnippet } from '../../../tools/docs/pages.ts'
import { runModule } from './helpers/run-module.ts'

const DAY_MS = 86_400_000

function createWorld() {
  const time = simulatedTime()
  const backend = memoryBackend({ clocks: time.runtime() })
  const logger = { warn() {}, debug() {} }
  const createClient = () => connect(backend, { runtime: time.runtime(), logger })
  const [locks, other] = [createClient(), createClient()]
  const finishers: (() => void)[] = []
  let unlockedCount = 0
  /** Ends when `finishWork` is called, and notes whether `cart:7` is still held by then. */
  async function work(): Promise<void> {
    await new Promise<void>((resolve) => finishers.push(resolve))
    if (!(await other.admin.inspect('cart:7'))) unlockedCount += 1
  }
  async function finishWork(): Promise<{ readonly isLocked: boolean }> {
    await time.advance(100)
    expect(finishers.length).toBeGreaterThan(0)
    while (finishers.length > 0) {
      finishers.shift()?.()
      await time.advance(100)
    }
    return { isLocked: unlockedCount === 0 }
  }
  return { time, locks, other, work, finishWork }
}

/** Runs one half of an example, and returns whether it did what its author intended. */
type Check = (code: string, world: ReturnType<typeof createWorld>) => Promise<boolean>

/** The checks, by the ID of their snippet. */
const CHECKS: Readonly<Record<string, Check>> = {
  async 'mistake-unawaited-work'(code, { locks, work, finishWork }) {
    void runModule(code, { locks, save: work, cart: {}, items: [1, 2] })
    return (await finishWork()).isLocked
  },

  async 'mistake-middleware'(code, { locks, work, finishWork }) {
    const handlers: ((request: object, response: object, next: () => void) => unknown)[] = []
    const add = (...args: unknown[]) => handlers.push(args.at(-1) as (typeof handlers)[number])
    await runModule(code, { locks, pay: work, app: { use: add, post: add } })
    // As in Express, `next` returns nothing.
    const next = (): void => void handlers.shift()?.({}, { json() {} }, next)
    next()
    return (await finishWork()).isLocked
  },

  async 'mistake-cooldown'(code, { time, locks, other }) {
    let sentCount = 0
    for (const script of [locks, other]) {
      await time.runUntilSettled(runModule(code, { locks: script, send: () => (sentCount += 1) }))
      await time.runUntilSettled(script.close())
    }
    return sentCount === 1
  },

  async 'mistake-cron-tick'(code, { time, locks, other }) {
    let reportCount = 0
    const ticks: (() => Promise<unknown>)[] = []
    const cron = { schedule: (_cron: string, tick: () => Promise<unknown>) => ticks.push(tick) }
    for (const replica of [locks, other])
      await runModule(code, { locks: replica, cron, makeReport: () => (reportCount += 1) })
    await time.advance(DAY_MS)
    for (const tick of ticks) await time.runUntilSettled(tick())
    return reportCount === 1
  },

  async 'mistake-unstarted-job'(code, { time, locks }) {
    let reportCount = 0
    await runModule(code, { locks, makeReport: () => (reportCount += 1) })
    await time.advance(DAY_MS + 1000)
    return reportCount > 0
  },

  async 'mistake-leader-timer'(code, { time, locks }) {
    const timers = new Set<() => void>()
    let pollCount = 0
    await runModule(code, {
      election: locks.election('poller'),
      poll: () => (pollCount += 1),
      setInterval: (callback: () => void) => timers.add(callback),
      sleep: () => new Promise<void>((resolve) => timers.add(resolve)),
    })
    async function tick(): Promise<void> {
      await time.advance(1000)
      for (const fire of timers) fire()
      await time.advance(1)
    }
    await tick()
    const pollCountAsLeader = pollCount
    expect(pollCountAsLeader).toBeGreaterThan(0)
    void locks.close()
    await tick()
    return pollCount === pollCountAsLeader
  },
}

test.each(Object.entries(CHECKS))('only the right half of %s works', async (id, check) => {
  const [wrong = '', right = ''] = readSnippet(id).split(/^\/\/ Right\b.*\n/m)
  expect(await check(wrong, createWorld())).toBe(false)
  expect(await check(right, createWorld())).toBe(true)
})
