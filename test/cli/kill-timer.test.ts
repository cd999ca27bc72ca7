import { expect, test } from 'vitest'
import { KillTimer } from '../../src/cli/supervisor/kill-timer.ts'
import { simulatedTime } from '../../src/testing/simulated.ts'

/** Creates a kill timer on simulated time, and records its actions. */
function setUp() {
  const time = simulatedTime()
  const runtime = time.runtime()
  const actions: string[] = []
  const killTimer = new KillTimer(runtime, {
    terminate: (killInMs) => void actions.push(`terminate ${Math.round(killInMs)}`),
    kill: () => void actions.push('kill'),
  })
  const setLeaseRemaining = (ms: number): void => {
    const killAt = runtime.monotonicMs() + ms
    killTimer.setDeadline({ terminateAt: killAt - 5000, killAt })
  }
  const suspend = (ms: number): void => {
    runtime.suspend(ms)
    time.block(ms)
  }
  const fireAndDrain = (): string[] => {
    killTimer.fireIfDue()
    return actions.splice(0)
  }
  return { time, runtime, killTimer, setLeaseRemaining, suspend, fireAndDrain }
}

test('the command is terminated once, and then killed repeatedly until a new deadline is set', () => {
  const { time, killTimer, setLeaseRemaining, fireAndDrain } = setUp()
  setLeaseRemaining(30_000)
  time.block(24_900)
  expect([fireAndDrain(), killTimer.isTerminationDue]).toEqual([[], false])
  time.block(100)
  expect([fireAndDrain(), fireAndDrain(), killTimer.isTerminationDue]).toEqual([
    ['terminate 5000'],
    [],
    true,
  ])
  time.block(5000)
  expect([fireAndDrain(), fireAndDrain()]).toEqual([['kill'], ['kill']])
  setLeaseRemaining(30_000)
  expect([fireAndDrain(), killTimer.isTerminationDue]).toEqual([[], false])
})

test('suspends and wall clock jumps before a deadline was set do not count', () => {
  const { time, runtime, setLeaseRemaining, suspend, fireAndDrain } = setUp()
  setLeaseRemaining(30_000)
  suspend(3_600_000)
  runtime.shiftWallClock(60_000)
  expect(fireAndDrain()).toEqual(['kill'])
  setLeaseRemaining(30_000)
  time.block(24_000)
  expect(fireAndDrain()).toEqual([])
  time.block(6000)
  expect(fireAndDrain()).toEqual(['kill'])
})

test('a suspend after a deadline was set counts, because the lease may have expired in it', () => {
  for (const [ms, expectedActions] of [
    [20_000, []],
    [27_000, ['terminate 3000']],
    [31_000, ['kill']],
  ] as const) {
    const { setLeaseRemaining, suspend, fireAndDrain, killTimer } = setUp()
    setLeaseRemaining(30_000)
    suspend(ms)
    // The clock decides, also before anything was done. So a renewal that comes now is too late.
    expect(killTimer.isTerminationDue).toBe(expectedActions.length > 0)
    expect(fireAndDrain()).toEqual(expectedActions)
  }
})

test('a deadline that passes during the check is not missed', () => {
  // A timer may fire a fraction of a millisecond early, and each reading of the clock takes a
  // moment.
  for (let earlyMs = 0; earlyMs < 0.02; earlyMs += 0.001) {
    let now = 0
    let isKilled = false
    const clocks = { monotonicMs: () => (now += 0.003), wallMs: () => now }
    const killTimer = new KillTimer(clocks, { terminate() {}, kill: () => void (isKilled = true) })
    killTimer.setDeadline({ terminateAt: 1000, killAt: 1000 })
    now = 1000 - earlyMs
    for (let delayMs = killTimer.fireIfDue(); !isKilled; delayMs = killTimer.fireIfDue())
      now += Math.max(1, delayMs)
    expect(now).toBeLessThan(1002)
  }
})
