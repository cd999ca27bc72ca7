/**
 * Runs on one machine, in one process: a database compares fencing tokens, and rejects a stale
 * holder. A lock alone cannot do that.
 *
 * Reads are checked, too. Otherwise a stale write between the new holder's read and its write
 * would be a lost update.
 */
import { DatabaseSync } from 'node:sqlite'
import { connect } from 'holdfast'

const database = new DatabaseSync(':memory:')
database.exec(
  'CREATE TABLE account (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL, fencing_token INTEGER NOT NULL)',
)
database.exec('INSERT INTO account VALUES (7, 100, 0)')

const locks = connect(process.env['HOLDFAST_URL'] ?? 'file:')
const late = await locks.acquire('account:7')
console.log(`the first holder reads ${read(late.fencingToken)}`)

// The first holder is paused or partitioned for longer than its TTL. Its lease expires, and another
// client gets the lock. holdfast warns of the loss with HOLDFAST_LEASE_LOST.
await locks.admin.forceRelease('account:7', late.fencingToken)

await locks.run('account:7', async (lease) => {
  write(read(lease.fencingToken) - 30, lease.fencingToken)
})

// The first holder resumes and writes a value based on what it read before.
try {
  write(100 - 50, late.fencingToken)
} catch (error) {
  console.log((error as Error).message)
}

const balance = database.prepare('SELECT balance FROM account').get()?.['balance']
console.log(`the balance is ${Number(balance)}`)
await locks.close()

function read(fencingToken: bigint): number {
  const row = database
    .prepare(
      'UPDATE account SET fencing_token = :fencingToken WHERE id = 7 AND fencing_token <= :fencingToken RETURNING balance',
    )
    .get({ fencingToken })
  if (!row) throw new Error(`refused: fencing token ${fencingToken} is older than the last one`)
  return Number(row['balance'])
}

function write(balance: number, fencingToken: bigint): void {
  const { changes } = database
    .prepare(
      'UPDATE account SET balance = :balance, fencing_token = :fencingToken WHERE id = 7 AND fencing_token <= :fencingToken',
    )
    .run({ balance, fencingToken })
  if (changes === 0)
    throw new Error(`refused: fencing token ${fencingToken} is older than the last one`)
}
