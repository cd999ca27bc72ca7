/**
 * The balances of transfer.ts in PostgreSQL. Reads and writes go through a guard, and one
 * transaction writes both rows. Set `DATABASE_URL`, and create this table:
 *
 *     CREATE TABLE accounts (id text PRIMARY KEY, cents integer);
 */
import type { MultiLease } from 'holdfast'
import { postgresGuard } from 'holdfast/fencing'
import { Pool } from 'pg'

const connectionString = process.env['DATABASE_URL']
if (!connectionString) throw new Error('set DATABASE_URL to the database of your accounts')

const pool = new Pool({ connectionString })
pool.on('error', console.error) // or a database restart crashes the process
const guard = postgresGuard(pool)

export async function readBalance(lease: MultiLease, id: string): Promise<number> {
  const { rows } = await guard.transaction(lease, (tx) =>
    tx.query<{ cents: number | string }>('SELECT cents FROM accounts WHERE id = $1', [id]),
  )
  if (!rows[0]) throw new Error(`no account ${id}`)
  return Number(rows[0].cents) // `pg` returns a `bigint` column as a string
}

export async function writeBalances(
  lease: MultiLease,
  ids: [string, string],
  balances: [number, number],
): Promise<void> {
  await guard.transaction(lease, async (tx) => {
    const update = 'UPDATE accounts SET cents = $2 WHERE id = $1'
    await tx.query(update, [ids[0], balances[0]])
    await tx.query(update, [ids[1], balances[1]])
  })
}
