import { getErrorMessage } from '../../errors/error-info.ts'
import { ArgumentTypeError, HoldfastError } from '../../errors/errors.ts'
import { formatDuration } from '../../util/format.ts'

/** Creates the errors of one guarded transaction. */
export class TransactionErrors {
  readonly #lockName: string
  readonly #idleTimeoutMs: number

  constructor(lockName: string, idleTimeoutMs: number) {
    this.#lockName = lockName
    this.#idleTimeoutMs = idleTimeoutMs
  }

  denied(schema: string, cause: unknown): Error {
    return new HoldfastError(
      'PERMISSION_DENIED',
      this.#lockName,
      `the guard of "${this.#lockName}" cannot create or use its table (${getErrorMessage(cause)}). ` +
        'Run this statement in a migration, and grant SELECT, INSERT and UPDATE on the table ' +
        `(on PostgreSQL, also USAGE on its schema, or set the option schema to one that this role owns):\n${schema}`,
      { cause },
    )
  }

  needsTextProtocol(cause: unknown): Error {
    return this.#create(
      'INVALID_CONFIG',
      'cannot begin, because its client prepares each statement, which MySQL does not support ' +
        'for savepoints. With Prisma, use new PrismaMariaDb(config, { useTextProtocol: true }).',
      cause,
    )
  }

  notAwaited(): Error {
    return new ArgumentTypeError(
      `the adapter's transact(fn) ended before fn, in the guarded transaction of ` +
        `"${this.#lockName}"; return the promise of the client's transaction`,
    )
  }

  rolledBack(cause: unknown): Error {
    return this.#create(
      'ROLLED_BACK',
      'was rolled back by the database, after an error that its function caught ' +
        `(${getErrorMessage(cause)}). Rethrow such errors, or retry the whole transaction.`,
      cause,
    )
  }

  timedOut(timeoutMs: number): Error {
    return this.#create(
      'ROLLED_BACK',
      `was rolled back, because its function ran for longer than timeout ` +
        `(${formatDuration(timeoutMs)}). Move slow calls out of the transaction, or raise that limit.`,
    )
  }

  endedEarly(cause: unknown): Error {
    return this.#create(
      'UNKNOWN',
      'ended before its function did, and may be partly committed. Check the data. Remove any ' +
        'statement or procedure that commits or rolls back, and do not catch a deadlock.',
      cause,
    )
  }

  unreachable(cause: unknown): Error {
    return this.#create(
      'UNAVAILABLE',
      `could not begin, because its database is unreachable (${getErrorMessage(cause).trim()}). ` +
        "Nothing was written. Retry later, or check the database and the pool's address.",
      cause,
    )
  }

  /** @param cause - What the function has thrown, if it has. */
  closed(driverError: unknown, cause: unknown = driverError): Error {
    const limit =
      this.#idleTimeoutMs === Infinity ? '' : ` (${formatDuration(this.#idleTimeoutMs)})`
    return this.#create(
      'UNAVAILABLE',
      `was rolled back, because its connection was closed or unusable (${getErrorMessage(driverError).trim()}). ` +
        "Check the database's log for a restart. Otherwise a pause of this process, a slow call or " +
        `a wait for another connection of the pool may have exceeded idleTimeout${limit}: use only ` +
        'tx in the transaction, move slow calls out of it, or raise that limit.',
      cause,
    )
  }

  unconfirmed(cause: unknown): Error {
    return this.#create(
      'UNKNOWN',
      'may or may not have committed, because the reply to its commit did not arrive. ' +
        'Check the data before you retry.',
      cause,
    )
  }

  failedAfterCommit(cause: unknown): Error {
    return this.#create(
      'UNKNOWN',
      `failed in its client, after the guard's commit (${getErrorMessage(cause).trim()}). ` +
        'Earlier statements may have committed, so check the data before you retry. A client ' +
        'cannot write at its own commit: give the adapter a flush(tx) for changed entities, ' +
        'and move the work of commit hooks into the function.',
      cause,
    )
  }

  #create(code: HoldfastError['code'], problem: string, cause?: unknown): Error {
    const message = `the guarded transaction of "${this.#lockName}" ${problem}`
    return new HoldfastError(code, this.#lockName, message, cause === undefined ? {} : { cause })
  }
}
