/** The clock of multi-process histories: the host's monotonic clock, which all processes share. */

import { realRuntime } from '../../../src/runtime/runtime.ts'
import type { Event } from '../history/history.ts'

/** Milliseconds, with a fraction. */
export function hostNow(): number {
  return realRuntime.monotonicMs()
}

/**
 * Converts an event's timestamps to the host's clock.
 *
 * @param toHostTime - Converts from the clock of the process that recorded the event.
 */
export function convertToHostTime(event: Event, toHostTime: (at: number) => number): Event {
  const until = 'until' in event ? { until: toHostTime(event.until) } : {}
  return { ...event, at: toHostTime(event.at), ...until }
}

export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => realRuntime.after(ms, resolve, true))
}

/**
 * Polls until `check` returns true. The default timeout is long, to allow for slow machines.
 *
 * @throws Error that names `what`, on timeout.
 */
export async function until(
  check: () => boolean | Promise<boolean>,
  what = 'it',
  withinMs = 30_000,
  everyMs = 2,
): Promise<void> {
  for (const limit = hostNow() + withinMs; hostNow() < limit; await sleep(everyMs))
    if (await check()) return
  throw new Error(`timed out after ${withinMs} ms waiting for ${what}: ${check.toString()}`)
}

/** Like `until`, but polls less often, so that many concurrent waits do not starve the workers. */
export function eventually(check: () => boolean | Promise<boolean>, what: string): Promise<void> {
  return until(check, what, 60_000, 20)
}
