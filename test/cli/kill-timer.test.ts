import { expect, test } from 'vitest'
import { KillTimer } from '../../src/cli/supervisor/kill-timer.ts'
import { simulatedTime } from '../../src/testing/simulated.ts'

/** A machine, a countdown on it, and all that it did. `holdsFor` sets the deadline of a lease. */
function setUp() {
  const time = simulatedTime()
  const machine = time.runtime()
  const told: string[] = []
  const killTimer = new KillTimer(machine, {
    terminate: (killInMs) => void told.push(`ask ${Math.round(killInMs)}`),
    kill: () => void told.push('kill'),
  })
  const holdsFor = (ms: number): void => {
    const killAt = machine.monotonicMs() + ms
    killTimer.setDeadline({ terminateAt: killAt - 5000, killAt })
  }
  const sleep = (ms: number): void => {
    machine.suspend(ms)
    time.block(ms)
  }
  const check = (): string[] => {
    killTimer.fireIfDue()
    return told.splice(0)
  }
  return { time, machine, killTimer, holdsFor, sleep, check }
}

test('the command is asked once, and then killed for as long as nobody says otherwise', () => {
  const { time, killTimer, holdsFor, check } = setUp()
  holdsFor(30_000)
  time.block(24_900)
  expect([check(), killTimer.isTerminationDue]).toEqual([[], false])
  time.block(100)
  expect([check(), check(), killTimer.isTerminationDue]).toEqual([['ask 5000'], [], true])
  time.block(5000)
  expect([check(), check()]).toEqual([['kill'], ['kill']])
  holdsFor(30_000)
  expect([check(), killTimer.isTerminationDue]).toEqual([[], false])
})

test('sleeps and steps of the wall clock from before a deadline was heard do not count', () => {
  const { time, machine, holdsFor, sleep, check } = setUp()
  holdsFor(30_000)
  sleep(3_600_000)
  machine.shiftWallClock(60_000)
  expect(check()).toEqual(['kill'])
  holdsFor(30_000)
  time.block(24_000)
  expect(check()).toEqual([])
  time.block(6000)
  expect(check()).toEqual(['kill'])
})

test('those from after it count: the lease may have ended in them', () => {
  for (const [ms, due] of [
    [20_000, []],
    [27_000, ['ask 3000']],
    [31_000, ['kill']],
  ] as const) {
    const { holdsFor, sleep, check, killTimer } = setUp()
    holdsFor(30_000)
    sleep(ms)
    // The clock decides, also before anything was done. So a renewal that comes now is too late.
    expect(killTimer.isTerminationDue).toBe(due.length > 0)
    expect(check()).toEqual(due)
  }
})

test('a deadline that passes while it is looked at is not slept over', () => {
  // A timer may fire a fraction of a millisecond early, and each reading of the clock takes a moment.
  for (let early = 0; early < 0.02; early += 0.001) {
    let at = 0
    let isKilled = false
    const clocks = { monotonicMs: () => (at += 0.003), wallMs: () => at }
    const killTimer = new KillTimer(clocks, { terminate() {}, kill: () => void (isKilled = true) })
    killTimer.setDeadline({ terminateAt: 1000, killAt: 1000 })
    at = 1000 - early
    for (let pause = killTimer.fireIfDue(); !isKilled; pause = killTimer.fireIfDue())
      at += Math.max(1, pause)
    expect(at).toBeLessThan(1002)
  }
})
