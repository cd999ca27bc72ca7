/**
 * Refuses postgres.js before version 4. If the server closes the connection, as it does after the
 * guard's idle timeout, version 3 sends the rest of the transaction over a new connection. There it
 * commits without a token check, or rolls back a part of another transaction.
 *
 * The driver does not expose its version, so it is recognized by its transactions and its rows.
 */

import { ArgumentTypeError } from '../../../errors/errors.ts'
import { isPostgresJsTransaction } from './postgres-js.ts'

/**
 * Runs one of the guard's own statements, the first of which precedes the application's function.
 *
 * @param tx - The client's transaction object.
 * @throws `TypeError` if the driver behind `tx` is postgres.js 3.
 */
export async function queryUnlessPostgresJs3<Rows>(
  tx: unknown,
  query: () => PromiseLike<Rows>,
): Promise<Rows> {
  if (isVersion3Transaction(tx)) throw createRefusal()
  const rows = await query()
  if (isVersion3Result(rows)) throw createRefusal()
  return rows
}

function createRefusal(): Error {
  return new ArgumentTypeError(
    'postgresGuard needs postgres.js 4 or later: after a lost connection, version 3 can commit a ' +
      'write without a token check. Upgrade the package postgres, or use pg.',
  )
}

/** A transaction has `begin` from version 4 on, and also in Bun's client of the same shape. */
function isVersion3Transaction(tx: unknown): boolean {
  return isPostgresJsTransaction(tx) && Object(tx).begin === undefined
}

/** Covers a wrapper and a reserved connection. Version 4 has these members as inherited getters. */
function isVersion3Result(rows: unknown): boolean {
  return Array.isArray(rows) && Object.hasOwn(rows, 'statement') && Object.hasOwn(rows, 'state')
}
