/** PostgreSQL through Kysely, and the guard that rejects a stale lock holder. */
import { postgresGuard } from 'holdfast/fencing'
import { Kysely, PostgresDialect, sql } from 'kysely'
import { Pool } from 'pg'
import { logger } from './telemetry.ts'

interface Tables {
  orders: { id: string; total: number }
  items: { order_id: string; id: string; status: 'new' | 'queued' | 'reserved' }
  reports: { scheduled_at: Date; order_count: number }
}

const pool = new Pool({ connectionString: process.env['DATABASE_URL'] })
// Without this listener, `pg` ends the process when an idle connection breaks.
pool.on('error', (error) => logger.warn(error, 'database connection lost'))

export const db = new Kysely<Tables>({ dialect: new PostgresDialect({ pool }) })
export const guard = postgresGuard(db, { pool })

export async function migrate(): Promise<void> {
  await sql.raw(guard.schema).execute(db)
  await sql`
    CREATE TABLE IF NOT EXISTS orders (id text PRIMARY KEY, total int NOT NULL);
    CREATE TABLE IF NOT EXISTS items (
      order_id text, id text, status text NOT NULL, PRIMARY KEY (order_id, id)
    );
    CREATE TABLE IF NOT EXISTS reports (scheduled_at timestamptz PRIMARY KEY, order_count int)
  `.execute(db)
}
