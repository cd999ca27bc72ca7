/** What is known about the owner of a request, and what follows from it, such as a long hold. */

/**
 * Describes the process that made a request. Every client of the server can read it, so it has no
 * command line, environment or secrets. It is not validated: use it for display only.
 */
export interface OwnerInfo {
  /** The host name. */
  readonly host: string
  /** The process ID. */
  readonly pid: number
  /** The name of the operating system user. */
  readonly user: string
  /** The `label` option of the request. */
  readonly label?: string
  /** The TTL of the lease, in milliseconds. */
  readonly ttlMs?: number
  /**
   * Set for a detached lease. It is not renewed automatically, and the process that is described
   * here may have exited without affecting it.
   */
  readonly detached?: true
  /**
   * The `maxHold` option, in milliseconds. It is `null` if the hold is meant to be unlimited, as
   * with `Infinity`, and missing if the option was not set.
   */
  readonly maxHoldMs?: number | null
  /** The `wait` option of the call, in milliseconds. It is missing if that is 0 or unlimited. */
  readonly waitMs?: number
  /**
   * The milliseconds that the call had waited before this request: in its client's local queue, in
   * earlier attempts, or for the earlier names of a multi-lock.
   */
  readonly waitedMs?: number
  /** The innermost lock that the caller held when it made the request. */
  readonly parentLock?: ParentLock
  /**
   * Set if a client of another library, such as a Go program, made the request: its key in etcd,
   * or with `plainKeys` in Redis. In an election, `label` is then the proposed value. Its process
   * and its age are unknown, and holdfast cannot release it.
   */
  readonly foreignKey?: string
  /** Set if {@link foreignKey} is a plain Redis key, whose holder has no fencing token. */
  readonly isPlainKey?: true
  /** Formats the owner for messages, as in `web-2 pid 4121 (nightly report)`. */
  toString(): string
}

/** A holder or waiter, as reported for monitoring. Durations are in milliseconds. */
export interface Participant {
  /**
   * The fencing token, which also identifies the participant for `forceRelease`. It is 0 for the
   * holder of a plain Redis key, which has none.
   */
  readonly fencingToken: bigint
  /** The process that made the request. */
  readonly owner: Partial<OwnerInfo>
  /** For a semaphore, the number of permits that the participant holds or waits for. */
  readonly permits?: number
  /** For a semaphore, the limit that the participant's client has declared. */
  readonly limit?: number
  /** Whether the participant excludes all others: a writer, a leader, or one with all permits. */
  readonly exclusive: boolean
  /** The time since the caller began to wait, including {@link OwnerInfo.waitedMs}. */
  readonly ageMs: number
  /** The time since the grant, or `undefined` for a waiter. */
  readonly heldMs: number | undefined
  /** The time until the participant's lease expires on the server, unless it is renewed. */
  readonly remainingMs: number
  /**
   * Whether the participant has been released, but still blocks others for `remainingMs`. This
   * gives a holder that has exceeded `maxHold` time to stop.
   */
  readonly retained: boolean
}

/** A lock that the owner of a request already held. It shows who is waiting for whom. */
export interface ParentLock {
  /** The lock name. */
  readonly name: string
  /** The fencing token of the lease, as a decimal string. */
  readonly fencingToken: string
}

/** A hold without a `maxHold` is reported after this time, which few request handlers reach. */
export const LONG_HOLD_MS = 60_000

/** Whether a hold has lasted for over a minute, although its owner has not declared a long one. */
export function isLongHold(owner: Partial<OwnerInfo>, heldMs = 0): boolean {
  // Elections, jobs, detached leases and the CLI store a `maxHoldMs` of `null`.
  return heldMs > LONG_HOLD_MS && owner.maxHoldMs === undefined && !isForeignOwner(owner)
}

/** Whether the request is for a detached lease. See {@link OwnerInfo.detached}. */
export function isDetachedOwner({ detached }: HolderRenewalInfo['owner']): boolean {
  return detached === true
}

/** Whether a client of another library made the request. See {@link OwnerInfo.foreignKey}. */
export function isForeignOwner({ foreignKey }: HolderRenewalInfo['owner']): boolean {
  return foreignKey !== undefined
}

/** Converts an untrusted metadata value to milliseconds, or to 0 if it is invalid. */
export function sanitizeDurationMs(value: unknown): number {
  return typeof value === 'number' && value > 0 && value < Number.MAX_SAFE_INTEGER ? value : 0
}

/** The fields of a holder that show whether it is renewing its lease. */
export interface HolderRenewalInfo {
  readonly remainingMs: number
  readonly heldMs: number | undefined
  readonly retained: boolean
  /** The holder's decoded metadata. Its fields are untrusted, because another client wrote them. */
  readonly owner: {
    readonly ttlMs?: unknown
    readonly renewalTtlMs?: unknown
    readonly maxHoldMs?: unknown
    readonly foreignKey?: unknown
    readonly detached?: unknown
  }
}

/**
 * Returns the time since a holder's last renewal if it has missed one, and otherwise `undefined`.
 *
 * Renewals are due after a third of the holder's `renewalTtlMs` (by default its TTL), and count as
 * missed after half of it. A detached holder is not expected to renew, and neither is one whose
 * lease already lasts until its `maxHold`.
 */
export function getSinceRenewalMsIfOverdue({
  remainingMs,
  heldMs,
  retained,
  owner,
}: HolderRenewalInfo): number | undefined {
  const [ttlMs, maxHoldMs] = [Number(owner.ttlMs), Number(owner.maxHoldMs ?? Infinity)]
  // Estimate the time since the last renewal as the elapsed part of the TTL. That is too high if
  // the backend has shortened the lease of a crashed holder, so cap it at `heldMs`.
  const sinceRenewalMs = Math.min(ttlMs - remainingMs, heldMs ?? Infinity)
  const isOverdue =
    !retained &&
    !isDetachedOwner(owner) &&
    sinceRenewalMs > Number(owner.renewalTtlMs ?? ttlMs) / 2 &&
    (heldMs ?? 0) + remainingMs < maxHoldMs
  return isOverdue ? sinceRenewalMs : undefined
}
