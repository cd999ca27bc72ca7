/**
 * The rule by which a resource accepts or rejects a fencing token.
 *
 * For each full lock name, the resource stores two tokens: `x`, the greatest exclusive token that it has
 * accepted, and `s`, the greatest token of any mode.
 * - An exclusive access needs a token of at least `s`. It sets both `x` and `s` to that token.
 * - A shared access needs a token of at least `x`. It raises `s` to that token.
 *
 * Reads follow the same rule as writes. Otherwise a delayed write from the previous holder could be
 * accepted between the new holder's read and its write, and would be a lost update.
 *
 * `redis.ts` and `sql.ts` implement the rule in Lua and SQL. One test suite covers all guards.
 */

import type { InternalLease } from '../core/lease/lease-handle.ts'
import type { MultiLease } from '../core/lease/lease.ts'
import type { Mode } from '../core/request/lock-types.ts'
import { ArgumentRangeError, ArgumentTypeError } from '../errors/errors.ts'
import { compareByName } from '../util/compare-by-name.ts'
import { describeValue } from '../util/describe-value.ts'
import { checkName, checkPrefix, checkType, isObject } from '../validation/validate.ts'

/**
 * The lock holder on whose behalf a guard accesses a resource. Every `Lease` and `DetachedLease` is
 * a `Holder`, also after a round trip through JSON.
 *
 * Build one by hand for a token that was received from another process. A guard tracks tokens by
 * the lock's full name, which is `prefix + name`.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast'
 * import type { Holder } from 'holdfast/fencing'
 *
 * await connect({ prefix: 'shop:' }).run('a', ({ prefix, fencingToken }) => {
 *   const holder: Holder = { prefix, name: 'a', fencingToken: String(fencingToken) }
 *   console.log(holder)
 * })
 * ```
 */
export interface Holder {
  /**
   * The `prefix` of the client that acquired the lock, as in `lease.prefix`. Pass `''` if it has
   * none, or if `name` is already the full name, as `HOLDFAST_NAME` is. It has no default, because
   * a holder with the wrong prefix is checked against another lock, and passes although it is stale.
   */
  readonly prefix: string
  /** The name of the lock that protects the resource, as in `lease.name`. */
  readonly name: string
  /** The lease's fencing token, from 1 to 2^53 - 1. A string must consist of decimal digits. */
  readonly fencingToken: bigint | string
  /**
   * How the lock is held. `'leader'` counts as exclusive. `'semaphore'` is rejected, because its
   * concurrent holders have different tokens that are all valid.
   *
   * @defaultValue `'exclusive'`
   */
  readonly mode?: Mode | undefined
}

/** A valid {@link Holder}, with its mode reduced to the two that the rule distinguishes. */
export interface ValidatedHolder {
  /** The name without the prefix, for errors. */
  readonly name: string
  /** The name with the prefix, which identifies the stored tokens. */
  readonly fullName: string
  readonly fencingToken: bigint
  readonly mode: 'exclusive' | 'shared'
}

/**
 * Fencing tokens must be below this limit, because Lua and some SQL drivers represent them as
 * doubles, which cannot distinguish all larger integers.
 */
const FENCING_TOKEN_LIMIT = 2n ** 53n

/**
 * Returns one holder for each name of a lease, and at least one. They are sorted, because one order
 * for all transactions keeps them from deadlocking on the rows of the tokens.
 */
export function listHolders(lease: Holder | MultiLease): readonly Holder[] {
  const { parts } = Object(lease) as Partial<InternalLease>
  // A holder from another process, such as a job's payload, may have its own field `parts`.
  if (!parts?.[0]?.heldLock) return [lease as Holder]
  return parts.toSorted(compareByName)
}

/**
 * Validates a holder and normalizes its mode.
 *
 * @throws `TypeError` or `RangeError` if it is invalid or belongs to a semaphore.
 */
export function validateHolder(holder: Holder): ValidatedHolder {
  if (!isObject(holder))
    throw new ArgumentTypeError(
      `the holder is ${describeValue(holder)}; pass a lease, or { prefix, name, fencingToken }`,
    )
  const { prefix, name, mode = 'exclusive' } = holder
  if ((holder as { readonly fencingTokens?: unknown }).fencingTokens && name === undefined)
    throw new ArgumentTypeError('this is a copy of a lease on several names; pass the lease itself')
  checkName(name, "the holder's name")
  const expectedPrefix = "the prefix of the client that acquired the lock, or '' if it has none"
  checkType(prefix, 'string', "the holder's prefix", expectedPrefix)
  checkPrefix(prefix)
  const fullName = prefix + name
  const fencingToken = parseFencingToken(holder.fencingToken)
  switch (mode) {
    case 'exclusive':
    case 'leader':
      return { name, fullName, fencingToken, mode: 'exclusive' }
    case 'shared':
      return { name, fullName, fencingToken, mode }
    case 'semaphore':
      throw new ArgumentTypeError(
        `"${name}": ` +
          'a semaphore has several holders at a time, so a guard cannot detect a stale one; ' +
          'use a mutex for the data.',
      )
    default:
      throw new ArgumentTypeError(
        `mode is ${describeValue(mode)}; pass exclusive, shared or leader`,
      )
  }
}

/** The error does not quote a string, which may be the secret token of a detached lease. */
function parseFencingToken(value: unknown): bigint {
  const isDecimal = typeof value === 'string' && /^\d{1,16}$/.test(value)
  const fencingToken = isDecimal ? BigInt(value) : value
  if (typeof fencingToken !== 'bigint')
    throw new ArgumentTypeError(
      `fencingToken is ${typeof value === 'string' ? 'malformed' : describeValue(value)}; ` +
        'pass the bigint of a lease, such as lease.fencingToken, or its decimal string',
    )
  if (fencingToken < 1n || fencingToken >= FENCING_TOKEN_LIMIT)
    throw new ArgumentRangeError(
      `fencingToken is ${fencingToken}; it must be above 0 and below 2^53`,
    )
  return fencingToken
}
