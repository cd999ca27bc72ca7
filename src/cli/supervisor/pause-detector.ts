/**
 * Delays the command after a machine-wide pause, so that the previous holder's watchdog can kill
 * its command first.
 *
 * A watchdog has a margin of a tenth of the TTL. If the machine is suspended, paused or overloaded
 * for longer, the lease expires and all processes resume together. A waiter could then start its
 * command before that watchdog is scheduled. The waiter was paused too, so it detects the pause
 * from its own timer lag.
 */

import { setTimeout as sleep } from 'node:timers/promises'
import { addMs, DISTANT_PAST, type LeaseInstant, msBetween } from '../../runtime/instant.ts'
import { LeaseClock } from '../../runtime/lease-clock.ts'
import { logDebug } from '../output.ts'
import { machineClocks } from './kill-timer.ts'

const TICK_MS = 100
/**
 * Timer lag above this counts as a machine-wide pause; ordinary lag is far lower. Any pause longer
 * than 350 ms (this plus `TICK_MS`) is detected. With a TTL of 3.5 s or more, shorter pauses fit in
 * the tenth of the TTL that a watchdog has to kill its command before the lease expires.
 */
const PAUSE_THRESHOLD_MS = 250
/**
 * How long to delay the command after a machine-wide pause, so that the previous holder's watchdog
 * can kill its own command first. That takes tens of milliseconds, and several times as long on a
 * machine that is catching up.
 */
const POST_PAUSE_DELAY_MS = 1000

/**
 * Starts detecting pauses.
 *
 * @returns A function that stops the detector. It resolves immediately unless there was a recent
 *   pause, in which case it gives the previous holder's watchdog time to act.
 */
export function startPauseDetector(): () => Promise<void> {
  // This clock includes time spent in system suspend.
  const clock = new LeaseClock(machineClocks)
  let lastTickAt = clock.now()
  let resumedAt: LeaseInstant = DISTANT_PAST
  const tick = (): void => {
    const now = clock.now()
    if (msBetween(lastTickAt, now) > TICK_MS + PAUSE_THRESHOLD_MS) resumedAt = now
    lastTickAt = now
  }
  const timer = setInterval(tick, TICK_MS).unref()
  return async () => {
    clearInterval(timer)
    // Check for a pause once more. After a pause, the lock may have been acquired before the
    // overdue interval timer could fire and detect it.
    tick()
    const delayMs = msBetween(clock.now(), addMs(resumedAt, POST_PAUSE_DELAY_MS))
    if (delayMs <= 0) return
    logDebug("the machine was paused; waiting 1 s for the previous holder's command to be killed")
    await sleep(delayMs)
  }
}
