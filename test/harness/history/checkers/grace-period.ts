/**
 * Checks the grace period: after a server restarts without its data, no waiter is granted the lock
 * until the previous holder has been notified. A client whose first request arrives during that
 * time cannot know of the loss, and may overlap with the holder.
 */
import type { Granted, History, Violation } from '../history.ts'
import { exclusion } from './exclusion.ts'

/** Waiters back off for 2 s. A holder that is paused for longer than this may notice too late. */
const IN_TIME_MS = 1500

export function gracePeriod(history: History): Violation[] {
  const losses = history.dataLosses.filter((each) => each.closesConnections)
  if (losses.length === 0) return []
  const seen = history.events.filter((event) => event.kind === 'observed')
  return exclusion(history).flatMap((violation) => {
    const grants = violation.events.filter((event) => event.kind === 'granted')
    const isTooSoon = losses.some(({ name, at }) => {
      // Exclude a waiter that lost its request in an earlier loss: its grace period began then.
      const isStillQueued = (since: number): boolean =>
        !history.dataLosses.some((each) => each.name === name && each.at > since && each.at < at)
      const waited = (hold: string): boolean =>
        seen.some(
          (each) =>
            each.hold === hold && each.name === name && each.at < at && isStillQueued(each.at),
        )
      const noticesInTime = ({ process }: Granted): boolean =>
        !history.pauses
          .get(process)
          ?.some((each) => each.at < at + IN_TIME_MS && each.until > at + IN_TIME_MS)
      return (
        grants.some((each) => each.name === name && each.at < at && noticesInTime(each)) &&
        grants.some((each) => each.name === name && each.at > at && waited(each.hold))
      )
    })
    return isTooSoon ? [{ ...violation, checker: 'grace-period' }] : []
  })
}
