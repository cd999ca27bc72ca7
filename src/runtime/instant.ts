/**
 * Points in time, typed by the clock that they were read from.
 *
 * The lease clock and the timeout clock drift apart with every pause of the process, so a result
 * that mixes their readings is meaningless. Instants of one clock can be compared with `<` and
 * `===`. The compiler rejects any other operand, and all arithmetic except the functions below.
 */

declare const clock: unique symbol

/**
 * A reading of the named clock. At run time it is a plain number of milliseconds. Its type is not a
 * branded `number`, because TypeScript allows `<` and `-` between any two of those.
 */
export interface Instant<Clock = unknown> {
  readonly [clock]: Clock
}

/** A reading of `LeaseClock`, which keeps running while the process is paused. */
export type LeaseInstant = Instant<'lease'>

/** A reading of the timeout clock, which excludes pauses of the process. */
export type TimeoutInstant = Instant<'timeout'>

/** Later than every reading of any clock. */
export const NEVER: Instant<never> = toInstant(Infinity)

/** Earlier than every reading of any clock. */
export const DISTANT_PAST: Instant<never> = toInstant(-Infinity)

/** Labels a number as a reading. Only for the implementation of a clock. */
export function toInstant<Clock>(ms: number): Instant<Clock> {
  return ms as unknown as Instant<Clock>
}

function toMs(instant: Instant): number {
  return instant as unknown as number
}

/** Returns the instant `ms` later, or earlier if `ms` is negative. */
export function addMs<Clock>(instant: Instant<Clock>, ms: number): Instant<Clock> {
  return toInstant(toMs(instant) + ms)
}

/** Returns the time from `from` until `to`, which is negative if `to` is earlier. */
export function msBetween<T extends Instant>(from: T, to: T): number {
  return toMs(to) - toMs(from)
}

/** Returns the first multiple of `intervalMs` after `instant`. */
export function nextMultiple<Clock>(instant: Instant<Clock>, intervalMs: number): Instant<Clock> {
  return toInstant((Math.floor(toMs(instant) / intervalMs) + 1) * intervalMs)
}

type InstantSelector = <T extends Instant>(...instants: [T, T, ...T[]]) => T

/** Returns the earliest of several readings of one clock. */
export const earliest = Math.min as unknown as InstantSelector

/** Returns the latest of several readings of one clock. */
export const latest = Math.max as unknown as InstantSelector
