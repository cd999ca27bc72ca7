/** Encodes, decodes and formats the metadata that describes the owner of a request. */

import type { BackendPolicy } from '../../contract.ts'
import type { Runtime } from '../../runtime/runtime.ts'
import { MAX_LABEL_LENGTH, stripControlChars, formatElapsed } from '../../util/format.ts'
import { isObject } from '../../validation/validate.ts'
import type { LockType, ResolvedOptions } from './options.ts'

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

/** The stored metadata of a request: the public fields, and those of the internal protocol. */
export interface OwnerMetadata extends OwnerInfo {
  /**
   * Set if this entry asks holders to release their lock (`requestRelease`): the fencing tokens of
   * those holders, separated by spaces.
   */
  readonly releaseTargets?: string
  /** If set, the holder renews as often as if its lease had this TTL instead of `ttlMs`. */
  readonly renewalTtlMs?: number
  /**
   * Set if this request took its client's last waiter slot for the name. While it waits, further
   * callers may be waiting in that client's local queue.
   */
  readonly isAtWaiterLimit?: true
  /**
   * The preceding name, if a multi-lock has requested both in one batch. It continues the chain of
   * `parentLock`, which cannot name a lock whose fencing token is not known yet.
   */
  readonly previousInBatch?: string | undefined
  /** See {@link Participant.permits}. The server only knows the weight of a request. */
  readonly permits?: number
  /** See {@link Participant.limit}. */
  readonly limit?: number
}

/** A lock that the owner of a request already held. It shows who is waiting for whom. */
export interface ParentLock {
  /** The lock name. */
  readonly name: string
  /** The fencing token of the lease, as a decimal string. */
  readonly fencingToken: string
}

const { HOLDFAST_NAME: name, HOLDFAST_FENCING_TOKEN: fencingToken } = process.env
/** The lock held by the `holdfast run` command that started this process, if any. */
export const PARENT_PROCESS_LOCK: ParentLock | undefined =
  name === undefined || fencingToken === undefined ? undefined : { name, fencingToken }

/** A hold without a `maxHold` is reported after this time, which few request handlers reach. */
export const LONG_HOLD_MS = 60_000

/** The options of a request that are stored in its metadata. */
interface DescribedOptions extends Pick<ResolvedOptions, 'label' | 'ttlMs' | 'renewalTtlMs'> {
  readonly maxHoldMs?: number | undefined
  readonly waitMs?: number | undefined
}

/** Encodes the metadata of one client's requests. */
export class MetadataEncoder {
  readonly #runtime: Runtime
  /** The last common result. Encoding it again would take a tenth of an acquisition. */
  #cached: (DescribedOptions & { readonly json: string }) | undefined

  constructor(runtime: Runtime) {
    this.#runtime = runtime
  }

  encode(options: DescribedOptions & Pick<LockType, 'permits' | 'limit'>, extra?: object): string {
    const json = extra ? this.#encodeOwner(options, extra) : this.#encodeCached(options)
    if (options.limit === undefined) return json
    // Appending the fields lets locks and semaphores share the cached result.
    return `${json.slice(0, -1)},"permits":${options.permits},"limit":${options.limit}}`
  }

  #encodeCached(options: DescribedOptions): string {
    const { label, ttlMs, renewalTtlMs, maxHoldMs, waitMs } = options
    const cached = this.#cached
    const isCached =
      cached?.ttlMs === ttlMs &&
      cached.label === label &&
      cached.renewalTtlMs === renewalTtlMs &&
      cached.maxHoldMs === maxHoldMs &&
      cached.waitMs === waitMs
    if (isCached) return cached.json
    const json = this.#encodeOwner(options)
    this.#cached = { label, ttlMs, renewalTtlMs, maxHoldMs, waitMs, json }
    return json
  }

  #encodeOwner(options: DescribedOptions, extra?: object): string {
    const { label, ttlMs, renewalTtlMs, maxHoldMs, waitMs } = options
    return JSON.stringify({
      ...this.#runtime.identity,
      label,
      ttlMs,
      renewalTtlMs,
      // JSON stores `Infinity` as `null`.
      maxHoldMs,
      waitMs: sanitizeDurationMs(waitMs) || undefined,
      parentLock: PARENT_PROCESS_LOCK,
      ...extra,
    })
  }
}

/** Parses request metadata. Another version may have written it, so no field can be trusted. */
export function decodeOwnerInfo(metadata: string = '{}'): Partial<OwnerMetadata> {
  // Owners are printed and logged, and the trace context means nothing to a reader.
  const { traceparent: _, ...owner } = parseMetadata(metadata)
  return Object.defineProperty(owner, 'toString', OWNER_TO_STRING_DESCRIPTOR)
}

/** Returns the W3C Trace Context of a request, if it has one. Its format is not validated. */
export function readTraceparent(metadata: string = '{}'): string | undefined {
  const { traceparent } = parseMetadata(metadata)
  return typeof traceparent === 'string' ? traceparent : undefined
}

type Permits = Pick<Participant, 'permits' | 'limit'>

/** Returns the permits and the limit of a semaphore's request, or neither if one is invalid. */
export function readPermits({ permits = 0, limit = 0 }: Permits): Permits {
  const isValid = [permits, limit].every((count) => Number.isInteger(count) && count > 0)
  return isValid ? { permits, limit } : {}
}

const OWNER_TO_STRING_DESCRIPTOR = {
  value(this: Partial<OwnerInfo>): string {
    return describeOwner(this)
  },
}

/** An object with a `toString` field would throw when it is converted to a string or a number. */
function omitToString(key: string, field: unknown): unknown {
  return key === 'toString' ? undefined : field
}

/** Converting a value that is nested some thousand times overflows the stack. */
const MAX_NESTED_VALUES = 1000

function mayBeTooDeep(json: string): boolean {
  if (json.length < 2 * MAX_NESTED_VALUES) return false
  return json.replaceAll(/"(?:[^"\\]|\\.)*"?|[^"[{]/g, '').length > MAX_NESTED_VALUES
}

function parseMetadata(metadata: string): Partial<OwnerMetadata> & { traceparent?: unknown } {
  try {
    // A reviver makes the parser ten times slower, so it is used only if the key may occur.
    const mayHaveKey = /toString|\\u/.test(metadata)
    const value: unknown = JSON.parse(metadata, mayHaveKey ? omitToString : undefined)
    return isObject(value) && !mayBeTooDeep(metadata) ? value : {}
  } catch {
    // Metadata that is not JSON is shown as a label.
    return { label: metadata }
  }
}

/** Longer labels are truncated in the description of an owner. */
const MAX_SHOWN_LABEL_LENGTH = 60

/**
 * Formats an owner as `web-2 pid 4121 (nightly report)`, or with the user name if it has no label.
 * The format is the same everywhere, so that operators can search logs for it. Control characters
 * are removed, because the values are untrusted and are printed to terminals.
 */
export function formatOwner(owner: Partial<OwnerInfo>): string | undefined {
  const pid = toSafeString(owner.pid)
  const hostAndPid = [toSafeString(owner.host), pid && `pid ${pid}`].filter(Boolean).join(' ')
  const label = toSafeString(owner.label) || toSafeString(owner.user)
  const shownLabel =
    label.length > MAX_SHOWN_LABEL_LENGTH ? `${label.slice(0, MAX_SHOWN_LABEL_LENGTH)}…` : label
  if (!hostAndPid) return shownLabel || undefined
  return shownLabel ? `${hostAndPid} (${shownLabel})` : hostAndPid
}

/** Formats an owner like {@link formatOwner}, or says that it is unknown. */
export function describeOwner(owner: Partial<OwnerInfo>): string {
  return formatOwner(owner) ?? 'an unknown client'
}

/**
 * Returns the possible reasons why a holder has stopped renewing. A holder with `renewalTtlMs` in
 * its metadata cannot have crashed: that field is only set with a backend that detects process
 * exit.
 */
function explainMissedRenewal({ renewalTtlMs }: HolderRenewalInfo['owner']): string {
  return renewalTtlMs === undefined ? 'crashed, paused or partitioned' : 'busy or stopped'
}

/**
 * Describes an overdue holder, as in `has not renewed for 2m 10s: busy or stopped`. Returns
 * `undefined` if it has not missed a renewal.
 */
export function describeOverdueHolder(holder: HolderRenewalInfo): string | undefined {
  const sinceRenewalMs = getSinceRenewalMsIfOverdue(holder)
  return sinceRenewalMs === undefined
    ? undefined
    : `has not renewed for ${formatElapsed(sinceRenewalMs)}: ${explainMissedRenewal(holder.owner)}`
}

/**
 * Tells a blocked caller when the holder's lease expires, if that is useful to know.
 *
 * @param remaining - The formatted time until the expiry.
 */
export function formatExpiryHint(
  holder: Partial<OwnerInfo>,
  remaining: string,
  { detectsProcessExit }: Pick<BackendPolicy, 'detectsProcessExit'>,
): string | undefined {
  if (isDetachedOwner(holder))
    return `Its lease is detached, and expires in ${remaining} unless it is renewed or released.`
  // The lock of a crashed holder would already be free. A foreign key may never expire.
  if (detectsProcessExit || isForeignOwner(holder)) return undefined
  return `Its lease expires in ${remaining} unless it is renewed.`
}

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

/** Converts an untrusted metadata value to a printable string of bounded length. */
export function toSafeString(value: unknown): string {
  return typeof value === 'string' || typeof value === 'number'
    ? stripControlChars(String(value).slice(0, MAX_LABEL_LENGTH))
    : ''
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
