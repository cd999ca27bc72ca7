import { ArgumentTypeError } from '../../errors/errors.ts'
import { MAX_TIMER_MS } from '../../runtime/runtime.ts'
import { describeValue } from '../../util/describe-value.ts'
import type { Duration } from '../../validation/duration.ts'
import { checkOptionNames, parsePositiveDuration } from '../../validation/validate.ts'

/** An isolation level of SQL, in the spelling of most clients or in that of Prisma. */
export type IsolationLevel =
  | 'read uncommitted'
  | 'read committed'
  | 'repeatable read'
  | 'serializable'
  | 'ReadUncommitted'
  | 'ReadCommitted'
  | 'RepeatableRead'
  | 'Serializable'

/**
 * Options for one call of {@link TransactionGuard.transaction}. There is no read-only mode and no
 * early snapshot, because the check writes the token before anything is read.
 */
export interface TransactionOptions {
  /**
   * The isolation level. The guard repeats its own check after a serialization failure, but never
   * your function.
   *
   * @defaultValue The default of the client or the database.
   */
  readonly isolationLevel?: IsolationLevel | undefined
  /**
   * For Prisma 7 only: how long to wait for a connection. Numbers are milliseconds, above 0.
   *
   * @defaultValue Prisma's, which is 2 seconds unless its `transactionOptions` have another.
   */
  readonly maxWait?: Duration | undefined
  /**
   * For Prisma 7 only: how long the function may run before the transaction is rolled back, and
   * rejects with `ROLLED_BACK`. Numbers are milliseconds, above 0.
   *
   * @defaultValue No limit. Prisma's 5 seconds and the `timeout` in its `transactionOptions` do not
   *   apply.
   */
  readonly timeout?: Duration | undefined
}

/** Valid {@link TransactionOptions}. */
export interface TransactionSettings {
  /** As in SQL, such as `READ COMMITTED`. */
  readonly isolationLevel?: string | undefined
  readonly maxWaitMs?: number | undefined
  readonly timeoutMs?: number | undefined
}

const ISOLATION_LEVELS = ['read uncommitted', 'read committed', 'repeatable read', 'serializable']

/** @throws `TypeError` or `RangeError` if an option is invalid, or belongs to another client. */
export function parseTransactionOptions(
  options: TransactionOptions,
  clientOptionNames: readonly string[] = [],
): TransactionSettings {
  checkOptionNames(options, new Set(['isolationLevel', ...clientOptionNames]))
  const parseLimit = (name: 'maxWait' | 'timeout'): number | undefined =>
    options[name] === undefined
      ? undefined
      : Math.min(parsePositiveDuration(options[name], name), MAX_TIMER_MS)
  return {
    isolationLevel: parseIsolationLevel(options.isolationLevel),
    maxWaitMs: parseLimit('maxWait'),
    timeoutMs: parseLimit('timeout'),
  }
}

function parseIsolationLevel(value: unknown): string | undefined {
  if (value === undefined) return undefined
  const level = ISOLATION_LEVELS.find(
    (each) => typeof value === 'string' && RegExp(`^${each.replace(' ', ' ?')}$`, 'i').test(value),
  )
  if (level) return level.toUpperCase()
  throw new ArgumentTypeError(
    `isolationLevel is ${describeValue(value)}; pass one of: ${ISOLATION_LEVELS.join(', ')}`,
  )
}
