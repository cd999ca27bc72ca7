import type { SqlRows } from '../sql.ts'
import type { OpenTransaction, Statement } from './adapters/adapter.ts'

/** Makes one round trip, and translates its errors. */
type Send = <Result>(request: () => PromiseLike<Result>) => Promise<Result>

/**
 * Sends the guard's own statements, in order, and in as few round trips as the client allows. A
 * statement whose result nobody reads travels with one whose result is needed.
 */
export class StatementSender {
  readonly #transaction: OpenTransaction
  readonly #send: Send
  readonly #deferred: Statement[] = []

  constructor(transaction: OpenTransaction, send: Send) {
    this.#transaction = transaction
    this.#send = send
  }

  /** Whether the client can send several statements in one round trip. */
  get canBatch(): boolean {
    return this.#transaction.queryAll !== undefined
  }

  /** Runs these statements before the next one, which fails if they do. */
  defer(...sqls: string[]): void {
    this.#deferred.push(...sqls.map((sql): Statement => [sql, []]))
  }

  execute(sql: string): Promise<SqlRows> {
    return this.read([sql, []])
  }

  /** Returns the rows of `statement`, after the statements in `following` have run too. */
  async read(statement: Statement, following: readonly Statement[] = []): Promise<SqlRows> {
    const statements = [...this.#deferred.splice(0), statement, ...following]
    const results = await this.#runAll(statements)
    return results[statements.indexOf(statement)] as SqlRows
  }

  async #runAll(statements: readonly Statement[]): Promise<readonly SqlRows[]> {
    const { query, queryAll } = this.#transaction
    if (queryAll && statements.length > 1) return this.#send(() => queryAll(statements))
    const results: SqlRows[] = []
    for (const statement of statements) results.push(await this.#send(() => query(...statement)))
    return results
  }
}
