import { createSerialExecutor } from '../../backend-kit/serial-executor.ts'
import { getErrorCode } from '../../errors/error-info.ts'
import { BackendError } from '../../errors/errors.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { ExpiringSet } from '../../util/expiring-set.ts'
import { LOCK_WAIT_TIMEOUT_SECONDS } from './connection.ts'

/** How long a row counts as blocked after a lock wait timeout, unless a statement on it succeeds. */
const BLOCKED_TTL_MS = 30_000
/** An upper bound on a lock wait. MySQL checks the limit only once a second. */
const MAX_LOCK_WAIT_MS = (LOCK_WAIT_TIMEOUT_SECONDS + 2) * 1000

/** Sends a statement that is expected to wait for a row lock for up to `expectedWaitMs`. */
type Send<T> = (expectedWaitMs: number) => Promise<T>

export function isLockWaitTimeout(error: unknown): boolean {
  return getErrorCode((error as Error).cause) === 'ER_LOCK_WAIT_TIMEOUT'
}

/**
 * Isolates the rows that another transaction keeps locked. Their statements run one at a time, so
 * that together they occupy one connection, and other lock names keep the rest of the pool.
 */
export class BlockedRows {
  readonly #timeoutMs: number
  readonly #blockedNames = new ExpiringSet(realRuntime, BLOCKED_TTL_MS)
  readonly #serialize = createSerialExecutor()

  /**
   * @param requestTimeoutMs - A statement is retried for half of this time while its row stays
   *   locked. The client would discard an error that arrives after its own timeout.
   */
  constructor(requestTimeoutMs: number) {
    this.#timeoutMs = requestTimeoutMs / 2
  }

  add(name: string): void {
    this.#blockedNames.add(name)
  }

  /**
   * Runs a statement that locks the row of `name`, and retries it after a lock wait timeout.
   *
   * @throws BackendError `UNAVAILABLE` if the row stays locked.
   */
  async run<T>(name: string, send: Send<T>): Promise<T> {
    const giveUpAt = realRuntime.monotonicMs() + this.#timeoutMs
    const sendUnlessLate: Send<T> = async (expectedWaitMs) => {
      if (realRuntime.monotonicMs() < giveUpAt) return send(expectedWaitMs)
      throw new BackendError(
        'UNAVAILABLE',
        `mysql: another transaction has locked the row of '${name}'; find it in information_schema.innodb_trx, and end it`,
      )
    }
    for (;;) {
      try {
        const isBlocked = this.#blockedNames.has(name)
        const reply = await (isBlocked ? this.runSerially(sendUnlessLate) : send(0))
        this.#blockedNames.delete(name)
        return reply
      } catch (error) {
        if (!isLockWaitTimeout(error)) throw error
        this.add(name)
      }
    }
  }

  /** Runs a statement that is likely to wait for a row lock, after all earlier such statements. */
  runSerially<T>(send: Send<T>): Promise<T> {
    return this.#serialize(() => send(MAX_LOCK_WAIT_MS))
  }
}
