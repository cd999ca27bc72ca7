import { ArgumentTypeError } from '../../errors.ts'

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

  constructor(lockName: string, implicitCommit: RegExp | undefined) {
    this.#lockName = lockName
    this.#implicitCommit = implicitCommit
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

  /** Returns a view of `connection` whose statements pass through this gate. */
  wrap<C extends object>(connection: C): C {
    return new Proxy(connection, {
      get: (target, key) => {
        const value: unknown = Reflect.get(target, key)
        if (typeof value !== 'function' || key === 'constructor') return value
        const method = value.bind(target) as (...args: unknown[]) => unknown
        if (STATEMENT_METHODS.has(key))
          return (...args: unknown[]) => this.#intercept(args[0]) ?? method(...args)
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
    const keyword = control ?? this.#implicitCommit?.exec(String(sql))?.[1]
    return keyword ? Promise.reject(this.#refuseControl(keyword.toUpperCase())) : undefined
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
