/** Encodes and decodes the metadata that is stored with a request. */

import type { Runtime } from '../../runtime/runtime.ts'
import { isObject } from '../../validation/validate.ts'
import { describeOwner } from './format-owner.ts'
import type { LockType } from './lock-types.ts'
import type { ResolvedOptions } from './options.ts'
import {
  type OwnerInfo,
  type ParentLock,
  type Participant,
  sanitizeDurationMs,
} from './owner-info.ts'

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

const { HOLDFAST_NAME: name, HOLDFAST_FENCING_TOKEN: fencingToken } = process.env
/** The lock held by the `holdfast run` command that started this process, if any. */
export const PARENT_PROCESS_LOCK: ParentLock | undefined =
  name === undefined || fencingToken === undefined ? undefined : { name, fencingToken }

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
