/**
 * The rule by which a resource accepts or rejects a fencing token.
 *
 * For each lock name, the resource stores two tokens: `x`, the greatest exclusive token that it has
 * accepted, and `s`, the greatest token of any mode.
 * - An exclusive access needs a token of at least `s`. It sets both `x` and `s` to that token.
 * - A shared access needs a token of at least `x`. It raises `s` to that token.
 *
 * Reads follow the same rule as writes. Otherwise a delayed write from the previous holder could be
 * accepted between the new holder's read and its write, and would be a lost update.
 *
 * `redis.ts` and `sql.ts` implement the rule in Lua and SQL. One test suite covers all guards.
 */
import type { Mode } from '../core/options.ts'
import { checkName } from '../util/validate.ts'
import { ArgumentRangeError, ArgumentTypeError } from '../errors.ts'
import { describeValue } from '../util/format.ts'

/**
 * The lock holder on whose behalf a guard accesses a resource. Every `Lease` is a `Holder`.
 *
 * Build one by hand for one lock of a `MultiLease`, or for a token that was received from another
 * process.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast'
 * import type { Holder } from 'holdfast/fencing'
 *
 * await connect().run(['a', 'b'], (lease) => {
 *   const holder: Holder = { name: 'a', fencingToken: lease.fencingTokens.get('a')! }
 *   console.log(holder)
 * })
 * ```
 */
export interface Holder {
  /** The name of the lock that protects the resource. Tokens are tracked per name. */
  readonly name: string
  /** The lease's fencing token, from 1 to 2^53 - 1. */
  readonly fencingToken: bigint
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
  readonly name: string
  readonly fencingToken: bigint
  readonly mode: 'exclusive' | 'shared'
}

/**
 * Fencing tokens must be below this limit, because Lua and some SQL drivers represent them as
 * doubles, which cannot distinguish all larger integers.
 */
const FENCING_TOKEN_LIMIT = 2n ** 53n

/**
 * Validates a holder and normalizes its mode.
 *
 * @throws `TypeError` or `RangeError` if it is invalid or belongs to a semaphore.
 */
export function validateHolder(holder: Holder): ValidatedHolder {
  if (typeof holder !== 'object' || holder === null)
    throw new ArgumentTypeError(
      `the holder is ${describeValue(holder)}; pass a lease, or { name, fencingToken, mode }`,
    )
  const { name, fencingToken, mode = 'exclusive' } = holder
  checkName(name)
  if (typeof fencingToken !== 'bigint')
    throw new ArgumentTypeError(
      `fencingToken is ${describeValue(fencingToken)}; ` +
        'pass the bigint of a lease, such as lease.fencingToken',
    )
  if (fencingToken < 1n || fencingToken >= FENCING_TOKEN_LIMIT)
    throw new ArgumentRangeError(
      `fencingToken is ${fencingToken}; it must be above 0 and below 2^53`,
    )
  switch (mode) {
    case 'exclusive':
    case 'leader':
      return { name, fencingToken, mode: 'exclusive' }
    case 'shared':
      return { name, fencingToken, mode }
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
