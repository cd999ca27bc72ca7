/**
 * The rule by which a resource accepts or refuses a fencing token.
 *
 * For each name, the resource remembers x, the largest exclusive token that it has accepted, and s, the largest token of any mode.
 * - It accepts an exclusive access only if the token is not below s. Then x and s become that token.
 * - It accepts a shared access only if the token is not below x. Then s becomes that token, if that is larger.
 *
 * Reads follow the same rule as writes. Otherwise:
 * 1. the new holder reads;  2. the write of the old one arrives, with the largest fence seen so far, and is accepted;
 * 3. the new holder writes a value based on what it read before: the old one's update is lost.
 *
 * `redis.ts` and `sql.ts` implement this rule in Lua and SQL. One suite tests all guards.
 */
import type { Mode } from '../core/options.ts'
import { checkName } from '../util/validate.ts'
import { ArgumentRangeError, ArgumentTypeError } from '../errors.ts'
import { describe } from '../util/format.ts'

/** The holder that accesses a resource. A `Lease` is a `Holder`. For a `MultiLease`, write `{ name, fence: set.fences.get(name)! }`. */
export interface Holder {
  /** The name of the lock that protects the resource. Tokens are remembered for each name separately. */
  readonly name: string
  readonly fencingToken: bigint
  /** Default `'exclusive'`. A leader counts as exclusive. Permits are refused, because their tokens cannot be ordered. */
  readonly mode?: Mode
}

/** A validated holder. */
export interface Visitor {
  readonly name: string
  readonly fencingToken: bigint
  readonly mode: 'exclusive' | 'shared'
}

/** Fencing tokens are below this, because Lua and some database drivers represent them as floating-point numbers. */
const FENCING_TOKEN_LIMIT = 2n ** 53n

/**
 * Validates a holder.
 *
 * @throws ArgumentTypeError, ArgumentRangeError if it is not valid, or has permits: their holders have different tokens at the same time, and all
 *   are valid
 */
export function visitorOf(holder: Holder): Visitor {
  if (typeof holder !== 'object' || holder === null)
    throw new ArgumentTypeError(
      `the holder is ${describe(holder)}; pass a lease, or { name, fence, mode }`,
    )
  const { name, fencingToken, mode = 'exclusive' } = holder
  checkName(name)
  if (typeof fencingToken !== 'bigint')
    throw new ArgumentTypeError(
      `fence is ${describe(fencingToken)}; pass the bigint of a lease, such as lease.fence`,
    )
  if (fencingToken < 1n || fencingToken >= FENCING_TOKEN_LIMIT)
    throw new ArgumentRangeError(`fence is ${fencingToken}; a fence is above 0 and below 2^53`)
  switch (mode) {
    case 'exclusive':
    case 'leader':
      return { name, fencingToken, mode: 'exclusive' }
    case 'shared':
      return { name, fencingToken, mode }
    case 'semaphore':
      throw new ArgumentTypeError(
        `"${name}": a semaphore has several holders at a time, so a guard cannot tell who is late; ` +
          'use a mutex for the data.',
      )
    default:
      throw new ArgumentTypeError(
        `mode is ${describe(mode)}; pass exclusive, shared, leader or permits`,
      )
  }
}
