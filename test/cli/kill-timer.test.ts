import { expect, test } from 'vitest'
import { Countdown } from '../../src/cli/supervisor/kill-timer.ts'
import { simulatedTime } from '../../src/testing/simulated.ts'

/** A machine, a countdown on it, and all that it did. `holdsFor` sets the deadline of a lease. */
function setUp() {
  const time = simulatedTime()
  const machine = time.runtime()
  const told: string[] = []
  const countdown = new Countdown(machine, {
    ask: (killInMs) => void told.push(`ask ${Math.round(killInMs)}`),
    kill: () => void told.push('kill'),
  })
  const holdsFor = (ms: number): void => {
    const killAt = machine.monotonicMs() + ms
    countdown.set({ askAt: killAt - 5000, killAt })
  }
  const sleep = (ms: number): void => {
    machine.suspend(ms)
    time.block(ms)
  }
  const look = (): string[] => {
    countdown.look()
    return told.splice(0)
  }
  return { time, machine, countdown, holdsFor, sleep, look }
}

test('the command is asked once, and then killed for as long as nobody says otherwise', () => {
  const { time, countdown, holdsFor, look } = setUp()
  holdsFor(30_000)
  time.block(24_900)
  expect([look(), countdown.over]).toEqual([[], false])
  time.block(100)
  expect([look(), look(), countdown.over]).toEqual([['ask 5000'], [], true])
  time.block(5000)
  expect([look(), look()]).toEqual([['kill'], ['kill']])
  holdsFor(30_000)
  expect([look(), countdown.over]).toEqual([[], false])
})

test('sleeps and steps of the wall clock from before a deadline was heard do not count', () => {
  const { time, machine, holdsFor, sleep, look } = setUp()
  holdsFor(30_000)
  sleep(3_600_000)
  machine.shiftWallClock(60_000)
  expect(look()).toEqual(['kill'])
  holdsFor(30_000)
  time.block(24_000)
  expect(look()).toEqual([])
  time.block(6000)
  expect(look()).toEqual(['kill'])
})

test('those from after it count: the lease may have ended in them', () => {
  for (const [ms, due] of [
    [20_000, []],
    [27_000, ['ask 3000']],
    [31_000, ['kill']],
  ] as const) {
    const { holdsFor, sleep, look, countdown } = setUp()
    holdsFor(30_000)
    sleep(ms)
    // The clock decides, also before anything was done. So a renewal that comes now is too late.
    expect(countdown.over).toBe(due.length > 0)
    expect(look()).toEqual(due)
  }
})

test('a deadline that passes while it is looked at is not slept over', () => {
  // A timer may fire a fraction of a millisecond early, and each reading of the clock takes a moment.
  for (let early = 0; early < 0.02; early += 0.001) {
    let at = 0
    let isKilled = false
    const clocks = { monotonicMs: () => (at += 0.003), wallMs: () => at }
    const countdown = new Countdown(clocks, { ask() {}, kill: () => void (isKilled = true) })
    countdown.set({ askAt: 1000, killAt: 1000 })
    at = 1000 - early
    for (let pause = countdown.look(); !isKilled; pause = countdown.look()) at += Math.max(1, pause)
    expect(at).toBeLessThan(1002)
  }
})
