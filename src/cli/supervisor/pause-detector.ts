/**
 * Delays our command after the machine stood still, so that the previous holder's guardian can end its command first.
 *
 * A guardian has a margin of a tenth of the ttl. The machine may stand still for longer, because it sleeps, is paused, or is overloaded:
 * 1. a command runs, and its guardian is about to end it;  2. the machine stands still until the lease is over;  3. everybody goes on at
 * once, even a waiter, which is granted the lock;  4. its command starts before the guardian has had its turn.
 *
 * The waiter stood still as well, and notices that by its own timer. Then it starts its command a moment later.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { ElapsedClock } from '../../runtime/lease-clock.ts'
import { mention } from '../output.ts'
import { machineClocks } from './kill-timer.ts'

const TICK_MS = 100
/**
 * A timer that is later than this means a standstill. On most machines, timers are never so late. Together with the tick, this is the
 * margin of a ttl of 3.5 s. Longer ttls have a longer margin.
 */
const TOMBSTONE_TTL_MS = 250
/** A guardian needs tens of milliseconds to find and end a tree. On a machine that has to catch up, it needs several times that. */
const SETTLE_MS = 1000

/** Begins to watch. @returns ends that, and resolves when the guardian of the previous holder has had time to act: nearly always at once */
export function watchStandstill(): () => Promise<void> {
  // This clock also counts the time that the machine slept.
  const clock = new ElapsedClock(machineClocks)
  let [tickedAt, stoodAt] = [clock.now(), -Infinity]
  const tick = (): void => {
    const now = clock.now()
    if (now - tickedAt > TICK_MS + TOMBSTONE_TTL_MS) stoodAt = now
    tickedAt = now
  }
  const timer = setInterval(tick, TICK_MS).unref()
  return async () => {
    clearInterval(timer)
    // The grant may have been handled before an overdue timer.
    tick()
    const leftMs = stoodAt + SETTLE_MS - clock.now()
    if (leftMs <= 0) return
    mention('the machine stood still; waiting a second, so that the previous command ends first')
    await sleep(leftMs)
  }
}
