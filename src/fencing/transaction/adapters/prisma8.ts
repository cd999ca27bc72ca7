/**
 * Transactions of Prisma 8. It has no client extensions, so the gate does not see the statements of
 * `tx.orm`, and the guard treats it like a client that the application has adapted.
 */

import { getErrorCode } from '../../../errors/error-info.ts'
import type { SqlRows } from '../../sql.ts'
import type { Adapter, Columns } from './adapter.ts'
import { inlineParams } from './inline-params.ts'

export interface Prisma8 {
  readonly contract: { readonly target: string }
  transaction(fn: (tx: Prisma8Transaction) => Promise<void>, options: object): Promise<void>
}

export interface Prisma8Transaction {
  readonly raw: { sql(strings: readonly string[]): RawStatement }
  query(plan: object): PromiseLike<SqlRows>
  execute(plan: object): PromiseLike<unknown>
}

interface RawStatement {
  returnsRow(codecs: object): { build(): object }
  affectedCount(): { build(): object }
}

export function adaptPrisma8(db: Prisma8): Adapter {
  return {
    source: db,
    isFullyGated: false,
    transact: (use, gate) =>
      db
        .transaction(
          (tx) =>
            use({
              query: (sql, params, columns) =>
                queryRaw(tx, inlineParams('postgres', [sql, params]), columns),
              lend: (fn) => fn(gate.wrapUnknown(tx)),
            }),
          // The client's timeout may be shorter than the wait for a paused holder.
          { timeout: null },
        )
        .catch(throwDriverError),
  }
}

/** Prisma's error for a failed commit does not say whether the connection was lost. */
function throwDriverError(error: Error): never {
  throw getErrorCode(error) === 'RUNTIME.TRANSACTION_COMMIT_FAILED' ? error.cause : error
}

async function queryRaw(tx: Prisma8Transaction, sql: string, columns?: Columns): Promise<SqlRows> {
  const statement = tx.raw.sql([sql])
  if (!columns) return tx.execute(statement.affectedCount().build()).then(() => [])
  const codecs = Object.entries(columns).map(([name, type]) => [name, `pg/${type}@1`])
  return tx.query(statement.returnsRow(Object.fromEntries(codecs)).build())
}
