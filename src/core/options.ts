/** Checks the options of a caller, and fills in the defaults. After that, names are valid, and durations are in milliseconds. */
import { MAX_CAPACITY } from '../contract.ts'
import type { Duration } from '../util/duration.ts'
import { parseDuration } from '../util/duration.ts'
import { ArgumentRangeError } from '../errors.ts'
import {
  checkKnown,
  checkName,
  checkSignal,
  checkText,
  finite,
  positive,
} from '../util/validate.ts'

export interface LeaseOptions {
  /**
   * How long the lease lasts without renewal. It is renewed before a third of that has passed. Default `'30s'`, and `'10m'` on one machine
   * (`file:`), where a dead holder is noticed at once.
   */
  readonly ttl?: Duration
  /** The lease counts as lost this long before the server ends it, so that the work has time to stop. Default: a tenth of ttl, at least 100 ms. */
  readonly margin?: Duration
  /** The longest time to hold. After that the lease is lost, with the reason `max-hold`. Default: no limit. */
  readonly maxHold?: Duration
  /** Tells people who look at the queue what this is for. */
  readonly label?: string
}

export interface WaitOptions {
  /** How long to wait for the grant: 0, a duration, or `Infinity`. Default `Infinity`. */
  readonly wait?: Duration
  /** Stops waiting when it aborts: the promise rejects with `signal.reason`. It has no effect on a lease that was granted. */
  readonly signal?: AbortSignal
}

export interface AcquireOptions extends LeaseOptions, WaitOptions {}

/** Says which kind of queue a lock uses, and how much of its capacity. */
export interface Shape {
  readonly kind: QueueKind
  readonly mode: Mode
  readonly weight: number
  readonly capacity: number
}

/** A lock and a read-write lock of one name share a queue; semaphores and elections have their own queues. */
export const QUEUE_KINDS = ['lock', 'semaphore', 'election'] as const
export type QueueKind = (typeof QUEUE_KINDS)[number]
export type Mode = 'exclusive' | 'shared' | 'semaphore' | 'leader'

export const EXCLUSIVE: Shape = {
  kind: 'lock',
  mode: 'exclusive',
  weight: MAX_CAPACITY,
  capacity: MAX_CAPACITY,
}
export const SHARED: Shape = { kind: 'lock', mode: 'shared', weight: 1, capacity: MAX_CAPACITY }

/** All durations in milliseconds. */
export interface Request extends Shape {
  /** The name that the user gave. */
  readonly name: string
  /** The name of the queue at the coordinator. */
  readonly queue: string
  readonly ttlMs: number
  /** The lease is renewed as if it lasted only this long, so that people see soon when its holder does not answer. `undefined`: `ttlMs`. */
  readonly paceMs: number | undefined
  readonly marginMs: number | undefined
  readonly waitMs: number
  /** A `wait` was set. So it also limits how long the caller waits for a server that does not answer. */
  readonly coversServer: boolean
  readonly maxHoldMs: number
  readonly signal: AbortSignal | undefined
  readonly label: string | undefined
}

/** Defaults for options that were left out. */
export interface Defaults {
  readonly prefix: string
  readonly ttlMs: number
  readonly paceMs?: number | undefined
  /** `undefined`: wait for the lock forever, but not for a server that does not answer. */
  readonly waitMs: number | undefined
  readonly marginMs: number | undefined
  readonly label: string | undefined
}

/** The first renewal comes after a third of this, and its answer and a retry need the rest. */
const USABLE_MIN_MS = 100
/** The names of all `AcquireOptions`. */
export const OPTIONS: readonly string[] = ['ttl', 'margin', 'maxHold', 'label', 'wait', 'signal']
const KNOWN: ReadonlySet<string> = new Set(OPTIONS)

/** Check all options, and fill in the defaults. `known` has more names if a primitive has its own options. */
export function requestOf(
  name: string,
  shape: Shape,
  options: AcquireOptions,
  defaults: Defaults,
  known: ReadonlySet<string> = KNOWN,
): Request {
  checkName(name)
  checkKnown(options, known)
  checkSignal(options.signal)
  checkText(options.label, 'label')
  const ttlMs = options.ttl === undefined ? defaults.ttlMs : finite(options.ttl, 'ttl')
  const marginMs =
    options.margin === undefined ? defaults.marginMs : finite(options.margin, 'margin')
  checkTtl(ttlMs, marginMs)
  const waitMs = options.wait === undefined ? defaults.waitMs : parseDuration(options.wait, 'wait')
  return {
    ...shape,
    name,
    queue: queueName(shape.kind, defaults.prefix, name),
    ttlMs,
    // Longer than the margin, because a lease is renewed before that begins.
    paceMs:
      options.ttl === undefined && defaults.paceMs !== undefined
        ? defaults.paceMs + (marginMs ?? 0)
        : undefined,
    marginMs,
    waitMs: waitMs ?? Infinity,
    coversServer: waitMs !== undefined,
    maxHoldMs: options.maxHold === undefined ? Infinity : positive(options.maxHold, 'maxHold'),
    signal: options.signal,
    label: options.label ?? defaults.label,
  }
}

export function queueName(kind: QueueKind, prefix: string, name: string): string {
  return `${kind}:${prefix}${name}`
}

/** How long a holder may rely on a lease of `ttlMs`. */
export function usableMs(ttlMs: number, marginMs: number | undefined): number {
  return ttlMs - marginOf(ttlMs, marginMs)
}

/** The ttl of a lease that the holder may use for this long. */
export function ttlFor(usableMs: number, marginMs: number | undefined): number {
  return marginMs === undefined ? Math.max(usableMs / 0.9, usableMs + 100) : usableMs + marginMs
}

/** The holder treats its lease as lost this long before the coordinator ends it. */
export function marginOf(ttlMs: number, marginMs: number | undefined): number {
  // Clocks drift, and replies take time, by far less than a tenth of the ttl. A busy event loop needs 100 ms to report the loss.
  return marginMs ?? Math.max(ttlMs / 10, 100)
}

/** @throws ArgumentRangeError when the ttl is 0, or too short for its margin */
export function checkTtl(ttlMs: number, marginMs: number | undefined): void {
  if (ttlMs === 0) throw new ArgumentRangeError('ttl is 0; use a duration above 0, such as 30s')
  const least = marginOf(ttlMs, marginMs) + USABLE_MIN_MS
  if (ttlMs < least) {
    const text = `ttl is ${ttlMs} ms, but must be at least ${USABLE_MIN_MS} ms longer than its margin, so that there is time to renew`
    throw new ArgumentRangeError(`${text}; use ${least} ms or more, or a smaller margin`)
  }
}
