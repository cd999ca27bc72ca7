/**
 * A guard for data in the PostgreSQL database that grants the lock. The transaction that writes checks first that the lease is still held.
 *
 * The check locks the row for the name until the end of the transaction. The database only ends a lease once it has that row to itself. So nobody
 * else gets the lock before the commit, even if the lease expired long ago. No clock is involved.
 */
import type { LeaseHandle, Lease } from '../core/lease.ts'
import { ArgumentTypeError } from '../errors.ts'
import { describe } from '../util/format.ts'

/**
 * Makes the first statement of your transaction: "write only if I still hold the lock".
 *
 * The statement fails with the code `HF001` if the lease is no longer held. Run it before the first read, and keep the transaction short, because
 * nobody else can get the lock until it ends.
 *
 * @param lease a lease on one name, held on the same database
 * @returns the statement and its values, as `query` of pg takes them
 * @throws ArgumentTypeError if the lease is not held on PostgreSQL, or is one of a semaphore or on several names; LeaseLostError
 * @example
 * ```ts
 * import { connect } from 'holdfast'
 * import { postgresCondition } from 'holdfast/fencing'
 * import { Pool } from 'pg'
 *
 * const pool = new Pool({ connectionString: 'postgres://localhost' })
 * const locks = connect(pool)
 * await locks.run('account:7', async (lease) => {
 *   const client = await pool.connect()
 *   try {
 *     await client.query('BEGIN')
 *     await client.query(postgresCondition(lease))
 *     await client.query('UPDATE account SET balance = balance - 30 WHERE id = 7')
 *     await client.query('COMMIT')
 *   } finally {
 *     client.release()
 *   }
 * })
 * ```
 */
export function postgresCondition(lease: Lease): {
  readonly text: string
  readonly values: [name: string, fencingToken: string]
} {
  const entry = (lease as Partial<LeaseHandle> | null)?.entry
  if (!entry)
    throw new ArgumentTypeError(
      `postgresCondition needs a lease on one name; this is ${describe(lease)}`,
    )
  if (lease.mode === 'semaphore')
    throw new ArgumentTypeError(
      `"${lease.name}" is a semaphore, which has several holders; use a mutex`,
    )
  lease.assertHeld()
  const [, name] = /^holdfast\.names:(.*)$/s.exec(entry.key ?? '') ?? []
  if (name === undefined)
    throw new ArgumentTypeError(`"${lease.name}" is not a lock on PostgreSQL; use sqlGuard`)
  return { text: 'SELECT holdfast.assert_held($1, $2)', values: [name, String(lease.fencingToken)] }
}
