import { callbackify } from 'node:util'
import { ArgumentTypeError } from '../../errors/errors.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { isObject } from '../../validation/validate.ts'
import { isInFailedTransaction, isMysqlRollback, isReadOnlyError } from './sql-state.ts'

/** The methods of `pg` and `mysql2` connections whose first argument is a statement. */
const STATEMENT_METHODS: ReadonlySet<unknown> = new Set(['query', 'execute', 'prepare'])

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

type Method = (...args: unknown[]) => unknown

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
  /** Statements, and calls that may run the caller's code, such as a nested transaction. */
  readonly #inFlight = new Map<Promise<unknown>, 'statement' | 'call'>()
  /** When a statement or a call last began or ended, on the monotonic clock. */
  #lastActiveAt = -Infinity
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

  /** How long the function has run no statement, as far as the gate can tell. */
  get idleMs(): number {
    const isBusy = [...this.#inFlight.values()].includes('statement')
    return isBusy ? 0 : realRuntime.monotonicMs() - this.#lastActiveAt
  }

  /** The last error of a statement, which the caller may have caught. */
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

  /**
   * Refuses further statements, and resolves when those in flight have ended. An operation of an
   * ORM may consist of several statements, which must not interleave with the guard's last ones.
   */
  async close(): Promise<void> {
    this.#isOpen = false
    await Promise.allSettled(this.#inFlight.keys())
  }

  /** Throws the first refusal, even if the caller has caught it, because its work is incomplete. */
  assertNothingRefused(): void {
    if (this.#refusal) throw this.#refusal
  }

  /** Throws if a statement must not reach the server. */
  assertAllowed(statement: unknown): void {
    if (!this.#isOpen)
      throw this.#refuse(
        'was used after its function had ended; await each statement in the function',
      )
    this.#lastActiveAt = realRuntime.monotonicMs()
    // MySQL would run this statement without the lock on the token's row.
    if (isMysqlRollback(this.#lastFailure)) throw this.#lastFailure
    const sql = getStatementText(statement)
    const [, keyword] = CONTROL_STATEMENT.exec(sql) ?? this.#implicitCommit?.exec(sql) ?? []
    if (keyword) throw this.#refuseControl(keyword.toUpperCase())
  }

  /** Returns the result of `send`, or a rejected promise if the statement is refused. */
  pass(statement: unknown, send: () => unknown, callback?: unknown): unknown {
    try {
      this.assertAllowed(statement)
    } catch (error) {
      // A caller that passes a callback would leave a rejection unhandled, which ends the process.
      const reject = (): Promise<never> => Promise.reject(error)
      return typeof callback === 'function' ? callbackify(reject)(callback as () => void) : reject()
    }
    return this.#track(send(), 'statement')
  }

  /** Like `pass`, for a call that is not a single statement. Throws if it is refused. */
  passCall(call: () => unknown): unknown {
    this.assertAllowed('')
    return this.#track(call(), 'call')
  }

  /**
   * Returns a view of a `pg` or `mysql2` connection whose statements pass through this gate.
   *
   * @param preparedSql - Set if it is a prepared statement of `mysql2`, whose calls have no SQL.
   */
  wrapConnection<C extends object>(connection: C, preparedSql?: unknown): C {
    return this.interceptMethods(connection, (key, call, args) => {
      if (!STATEMENT_METHODS.has(key)) return call()
      const result = this.pass(preparedSql ?? args[0], call, args.at(-1))
      if (key !== 'prepare') return result
      return (result as Promise<object>).then((prepared) => this.wrapConnection(prepared, args[0]))
    })
  }

  /**
   * Returns a view of the transaction object of an unknown client. Any call may send a statement,
   * so all of them end with the function. Their SQL is not known.
   */
  wrapUnknown<C extends object>(tx: C): C {
    return this.interceptMethods(tx, (_key, call) => {
      const result = this.passCall(call)
      return isViewOf(tx, result) ? this.wrapUnknown(result) : result
    })
  }

  /** Refuses the methods that end a transaction, and passes all other calls to `intercept`. */
  interceptMethods<C extends object>(
    object: C,
    intercept: (key: unknown, call: () => unknown, args: unknown[]) => unknown,
  ): C {
    const createHandler = (key?: unknown): ProxyHandler<Method> => ({
      apply: (method, _this, args: unknown[]) => {
        if (CONTROL_METHODS.has(key)) throw this.#refuseControl(`${String(key)}()`)
        return intercept(key, () => Reflect.apply(method, object, args), args)
      },
    })
    // In Knex and postgres.js, the transaction is itself a function.
    return new Proxy<C>(object, {
      ...(createHandler() as ProxyHandler<object>),
      get(target, key) {
        const value: unknown = Reflect.get(target, key)
        const isMethod = typeof value === 'function' && key !== 'constructor'
        return isMethod ? new Proxy(value as Method, createHandler(key)) : value
      },
      // A setter may write a private field, which the proxy lacks, as MikroORM's `schema` does.
      set: (target, key, value) => Reflect.set(target, key, value),
    })
  }

  #track(result: unknown, kind: 'statement' | 'call'): unknown {
    // A cursor or a call with a callback returns no promise, and `then` would start a lazy query.
    if (!isEagerPromise(result)) return result
    this.#inFlight.set(result, kind)
    return result
      .catch((error: unknown) => {
        const isConsequence = isInFailedTransaction(error) || isReadOnlyError(error)
        if (!isConsequence) this.#lastFailure = error
        throw error
      })
      .finally(() => {
        this.#inFlight.delete(result)
        this.#lastActiveAt = realRuntime.monotonicMs()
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

/** Returns the SQL of a statement in the form of any built-in client, or `''` if it has none. */
export function getStatementText(statement: unknown): string {
  const { text, sql = text ?? statement } = Object(statement) as { text?: unknown; sql?: unknown }
  return typeof sql === 'string' ? sql : ''
}

/**
 * Whether an object could bypass the gate, because it refers to `tx` or to one of its parts, as the
 * repositories and query builders of TypeORM do. A lazy query is left alone, because its `then` must
 * not throw.
 */
function isViewOf(tx: object, value: unknown): value is object {
  if (!isObject(value) || 'then' in value) return false
  const parts = new Set([tx, ...Object.values(tx).filter(isObject)])
  return value === tx || Object.values(value).some((each) => parts.has(each))
}

/** Goes by the name, because Jest and `pg`'s option `Promise` bring other classes. */
function isEagerPromise(value: unknown): value is Promise<unknown> {
  return (value as object | null | undefined)?.constructor?.name === 'Promise'
}
