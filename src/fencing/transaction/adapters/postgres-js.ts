/** What the guard uses of postgres.js, under Drizzle or behind an adapter of the application. */

import type { OpenTransaction } from './adapter.ts'

/** Also true for a transaction of Bun's client, which has the same shape. */
export function isPostgresJsTransaction(tx: unknown): boolean {
  const { unsafe, savepoint } = Object(tx)
  return typeof tx === 'function' && unsafe !== undefined && savepoint !== undefined
}

/** The driver sends concurrent queries in their order, without waiting for replies. */
export function pipeline(query: OpenTransaction['query']): OpenTransaction['queryAll'] {
  return async (statements) => {
    const results = await Promise.allSettled(statements.map((statement) => query(...statement)))
    // The errors of later statements are only a consequence of the first one.
    return results.map((result) => {
      if (result.status === 'rejected') throw result.reason
      return result.value
    })
  }
}
