import { callbackify } from 'node:util'
import { ArgumentTypeError } from '../../errors.ts'
import { getErrorCode } from '../../util/error-info.ts'

/** The methods of `pg`, `mysql2` and Kysely connections whose first argument is a statement. */
const STATEMENT_METHODS: ReadonlySet<unknown> = new Set([
  'query',
  'execute',
  'prepare',
  'executeQuery',
])

/** The methods that end a transaction, or give up its connection. */
const CONTROL_METHODS: ReadonlySet<unknown> = new Set([
  'beginTransaction',
  'commit',
  'rollback',
  'release',
  'end',
  'destroy',
  'reset',
  'changeUser',
  Symbol.asyncDispose,
])

const CONTROL_STATEMENT =
  /^\s*(begin(?!\s+not\b)|start\s+transaction|commit|end|abort|rollback(?!(\s+\w+)?\s+to\b))\b/i

/** The common statements before which MySQL commits implicitly. */
export const MYSQL_IMPLICIT_COMMIT: RegExp =
  /^\s*(alter|create|drop|lock|rename|truncate)\b(?!\s+(or\s+replace\s+)?temporary\b)/i

/** The code with which PostgreSQL fails each statement after the one that caused the rollback. */
export const IN_FAILED_TRANSACTION = '25P02'

/**
 * Stands between the caller's function and its connection, and refuses what would run unfenced: a
 * statement that ends the transaction, and any statement after the function has settled, when the
 * connection may serve another caller.
 *
 * It does not parse SQL, so the guard also asks the server whether the transaction is still open.
 */
export class StatementGate {
  readonly #lockName: string
  readonly #implicitCommit: RegExp | undefined
  #isOpen = false
  #refusal: Error | undefined
  #lastFailure: unknown

  constructor(lockName: string, implicitCommit: RegExp | undefined) {
    this.#lockName = lockName
    this.#implicitCommit = implicitCommit
  }

  get isOpen(): boolean {
    return this.#isOpen
  }

  /** The server's last error, which the caller may have caught. */
  get lastFailure(): unknown {
    return this.#lastFailure
  }

  /** Lets statements pass until `fn` has settled. */
  async openDuring<T>(fn: () => T | PromiseLike<T>): Promise<T> {
    this.#isOpen = true
    try {
      return await fn()
    } finally {
      this.#isOpen = false
    }
  }

  /** Throws the first refusal, even if the caller has caught it, because its work is incomplete. */
  assertNothingRefused(): void {
    if (this.#refusal) throw this.#refusal
  }

  /**
   * Returns a view of `connection` whose statements pass through this gate.
   *
   * @param preparedSql - Set if it is a prepared statement of `mysql2`, whose calls have no SQL.
   */
  wrap<C extends object>(connection: C, preparedSql?: unknown): C {
    return new Proxy(connection, {
      get: (target, key) => {
        const value: unknown = Reflect.get(target, key)
        if (typeof value !== 'function' || key === 'constructor') return value
        const method = value.bind(target) as (...args: unknown[]) => unknown
        if (STATEMENT_METHODS.has(key))
          return (...args: unknown[]) => {
            const intercepted = this.#intercept(preparedSql ?? args[0])
            if (intercepted) return passToCallback(intercepted, args.at(-1))
            const result = this.#observe(method(...args))
            if (key !== 'prepare') return result
            return (result as Promise<object>).then((prepared) => this.wrap(prepared, args[0]))
          }
        if (!CONTROL_METHODS.has(key)) return method
        return () => {
          throw this.#refuseControl(`${String(key)}()`)
        }
      },
    })
  }

  /** Returns the result of a statement that must not reach the server. */
  #intercept(statement: unknown): Promise<unknown> | undefined {
    const { text, sql = text ?? statement } = Object(statement) as { text?: string; sql?: unknown }
    const [, control] = CONTROL_STATEMENT.exec(String(sql)) ?? []
    if (!this.#isOpen) {
      // An ORM sends its own BEGIN and COMMIT around the function.
      if (control) return Promise.resolve(Object.assign([{}], { rows: [] }))
      return Promise.reject(
        this.#refuse('was used after its function had ended; await each statement in the function'),
      )
    }
    // MySQL has rolled back, and would run this statement without the lock on the token's row.
    if (getErrorCode(this.#lastFailure) === 'ER_LOCK_DEADLOCK')
      return Promise.reject(this.#lastFailure)
    const keyword = control ?? this.#implicitCommit?.exec(String(sql))?.[1]
    return keyword ? Promise.reject(this.#refuseControl(keyword.toUpperCase())) : undefined
  }

  #observe(result: unknown): unknown {
    // A cursor, or a call with a callback, returns no promise.
    if (typeof (result as Partial<Promise<unknown>> | undefined)?.finally !== 'function')
      return result
    return (result as Promise<unknown>).catch((error: unknown) => {
      if (getErrorCode(error) !== IN_FAILED_TRANSACTION) this.#lastFailure = error
      throw error
    })
  }

  #refuseControl(action: string): Error {
    return this.#refuse(
      `does not allow ${action}, after which statements would run unfenced. The guard commits ` +
        'when the function returns, and rolls back when it throws.',
    )
  }

  #refuse(problem: string): Error {
    const error = new ArgumentTypeError(`the guarded transaction of "${this.#lockName}" ${problem}`)
    this.#refusal ??= error
    return error
  }
}

/** A caller that passes a callback would leave a rejection unhandled, which ends the process. */
function passToCallback(result: Promise<unknown>, lastArgument: unknown): unknown {
  if (typeof lastArgument !== 'function') return result
  return callbackify(() => result)(lastArgument as () => void)
}
