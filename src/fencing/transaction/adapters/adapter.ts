import type { SqlRows } from '../../sql.ts'
import type { Columns } from '../dialects.ts'
import type { TransactionSettings } from '../options.ts'
import type { StatementGate } from '../statement-gate.ts'

/** How a guard runs transactions with one SQL client. */
export interface Adapter {
  /** The pool or the client. Guards with the same source use the same database. */
  readonly source: object
  /** The options of `guard.transaction` that only this client has. */
  readonly optionNames?: readonly string[]
  /** Whether the gate sees every statement, so that none can follow the end of the function. */
  readonly isFullyGated: boolean
  /** Calls `use` in a transaction. Commits if it resolves, and rolls back if it rejects. */
  transact(
    use: (transaction: OpenTransaction) => Promise<void>,
    gate: StatementGate,
    settings: TransactionSettings,
  ): PromiseLike<unknown>
  /** See `SqlAdapter.flush`. */
  readonly flush?: (tx: unknown) => unknown
}

export interface OpenTransaction {
  /** Runs one of the guard's own statements, which bypass the gate. */
  readonly query: (
    sql: string,
    params: (string | bigint)[],
    columns?: Columns,
  ) => PromiseLike<SqlRows>
  /** Calls `fn` with the client's transaction object, whose statements pass through the gate. */
  lend<T>(fn: (tx: unknown) => Promise<T>): Promise<T>
}
