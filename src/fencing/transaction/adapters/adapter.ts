import type { SqlRows } from '../../sql.ts'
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
  /** Whether `transact` neither begins nor commits, which lets the guard save round trips. */
  readonly isBare?: boolean
  /** Calls `use` in a transaction. Commits if it resolves, and rolls back if it rejects. */
  transact(
    use: (transaction: OpenTransaction) => Promise<void>,
    gate: StatementGate,
    settings: TransactionSettings,
  ): PromiseLike<unknown>
  /** See `SqlAdapter.flush`. */
  readonly flush?: (tx: unknown) => unknown
}

/** The columns that the guard reads from a result. Prisma 8 returns no rows without their types. */
export type Columns = Readonly<Record<string, 'int8' | 'text'>>

export type Statement = readonly [sql: string, params: (string | bigint)[], columns?: Columns]

export interface OpenTransaction {
  /** Runs one of the guard's own statements, which bypass the gate. */
  readonly query: (...statement: Statement) => PromiseLike<SqlRows>
  /**
   * Runs several of them in one round trip, if the client can. Returns the rows of each, or rejects
   * with the first error.
   */
  readonly queryAll?:
    | ((statements: readonly Statement[]) => PromiseLike<readonly SqlRows[]>)
    | undefined
  /** Calls `fn` with the client's transaction object, whose statements pass through the gate. */
  lend<T>(fn: (tx: unknown) => Promise<T>): Promise<T>
}
