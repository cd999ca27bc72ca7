/** The time in a history that several processes write: all of them read the monotonic clock of the machine. */
import { realRuntime } from '../../src/runtime/runtime.ts'
import type { Event } from '../history.ts'

/** Milliseconds, with a fraction. */
export function machineNow(): number {
  return realRuntime.monotonicMs()
}

/** The same event on the machine's clock. @param machineTime converts from the clock of the event's process */
export function onMachineTime(event: Event, machineTime: (at: number) => number): Event {
  const until = 'until' in event ? { until: machineTime(event.until) } : {}
  return { ...event, at: machineTime(event.at), ...until }
}

export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => realRuntime.after(ms, resolve, true))
}

/**
 * Wait for a condition that must become true. The time limit is long, because it must also fit slow machines.
 *
 * @throws Error that says `what` has not come
 */
export async function until(
  check: () => boolean | Promise<boolean>,
  what = 'it',
  withinMs = 30_000,
  everyMs = 2,
): Promise<void> {
  for (const limit = machineNow() + withinMs; machineNow() < limit; await sleep(everyMs))
    if (await check()) return
  throw new Error(`${what} has not come within ${withinMs} ms: ${check.toString()}`)
}

/** Like `until`, for many conditions at once. It checks less often, so that the workers get the processor. */
export function eventually(check: () => boolean | Promise<boolean>, what: string): Promise<void> {
  return until(check, what, 60_000, 20)
}
