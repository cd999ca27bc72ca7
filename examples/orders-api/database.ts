/** PostgreSQL through Kysely, and transactions that reject a stale lock holder. */
import type { Lease } from 'holdfast'
import { sqlGuard } from 'holdfast/fencing'
import { CompiledQuery, Kysely, PostgresDialect, type Transaction, sql } from 'kysely'
import { Pool } from 'pg'
import { logger } from './telemetry.ts'

interface Tables {
  orders: { id: string; item_count: number }
  items: { order_id: string; id: string; status: 'new' | 'queued' | 'reserved' }
  reports: { scheduled_at: Date; order_count: number }
}

const pool = new Pool({ connectionString: process.env['DATABASE_URL'] })
// Without these listeners, a connection that the server closes would end the process.
const logConnectionError = (error: Error): void => logger.warn(error, 'database connection lost')
pool.on('error', logConnectionError)
pool.on('connect', (client) => client.on('error', logConnectionError))

export const db = new Kysely<Tables>({ dialect: new PostgresDialect({ pool }) })
const guard = sqlGuard('postgres')

/** Runs `work` in a transaction that fails if a later holder of the lock has accessed the data. */
export function fencedTransaction<T>(
  lease: Lease,
  work: (tx: Transaction<Tables>) => Promise<T>,
): Promise<T> {
  return db.transaction().execute(async (tx) => {
    await guard.check(lease, async (text, params) => {
      const { rows } = await tx.executeQuery<object>(CompiledQuery.raw(text, params))
      return rows
    })
    return work(tx)
  })
}

export async function migrate(): Promise<void> {
  await sql.raw(guard.schema).execute(db)
  await sql`
    CREATE TABLE IF NOT EXISTS orders (id text PRIMARY KEY, item_count int NOT NULL);
    CREATE TABLE IF NOT EXISTS items (
      order_id text, id text, status text NOT NULL, PRIMARY KEY (order_id, id)
    );
    CREATE TABLE IF NOT EXISTS reports (scheduled_at timestamptz PRIMARY KEY, order_count int)
  `.execute(db)
}
