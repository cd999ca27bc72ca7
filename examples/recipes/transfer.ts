/**
 * Transfer between two accounts. A transfer reads two balances, waits for a fraud check, and writes
 * both. It locks both accounts in one call, so transfers in opposite directions cannot deadlock.
 *
 * Copy this file with transfer-postgres.ts or transfer-redis.ts, whichever stores your balances.
 * Write `checkForFraud`, set `HOLDFAST_URL`, and import `transfer` into your service.
 *
 * - A transfer that fails may have been made, for example if the reply to its write was lost. With
 *   Redis, even `LEASE_LOST` can follow a write. To retry safely, store an ID of the transfer in
 *   the same transaction or script, and look for it first.
 * - The guard checks tokens, not which keys you touch. Lock every account that you use.
 * - Each account needs exactly one lock name. If your database takes `7` and `07` for the same ID,
 *   normalize the ID before you lock.
 * - All code that changes a balance needs the lock and the guard. If nothing slow happens between
 *   the read and the write, a single SQL transaction with `SELECT … FOR UPDATE` does without both.
 */
import { connect, type MultiLease } from 'holdfast'
import { readBalance, writeBalances } from './transfer-postgres.ts'

const locks = connect(process.env['HOLDFAST_URL'], { wait: '20s', maxHold: '1m' })

export function transfer(from: string, to: string, cents: number): Promise<void> {
  return lockBoth(from, to, (lease) => move(lease, from, to, cents))
}

/**
 * Locks are not reentrant, so this function would wait for itself if it called `transfer`. Only the
 * exported functions lock, and both pass their lease to `move`.
 */
export function transferAll(from: string, to: string): Promise<void> {
  return lockBoth(from, to, async (lease) => move(lease, from, to, await readBalance(lease, from)))
}

function lockBoth(from: string, to: string, fn: (lease: MultiLease) => Promise<void>) {
  return locks.run([`account:${from}`, `account:${to}`], fn)
}

async function move(lease: MultiLease, from: string, to: string, cents: number): Promise<void> {
  if (lease.names.length !== 2) throw new Error('same account')
  if (!Number.isInteger(cents) || cents < 0) throw new Error('invalid amount')
  const source = await readBalance(lease, from)
  const target = await readBalance(lease, to)
  if (source < cents) throw new Error('insufficient funds')
  await checkForFraud(from, to, cents)
  // This stops a transfer whose lease has expired during the check. A replica can also pause right
  // after it. The guard then rejects the write if another transfer has used either account since.
  lease.assertHeld()
  await writeBalances(lease, [from, to], [source - cents, target + cents])
}

// Your code: replace the placeholders below.

/** The slow step between the read and the write. It throws to refuse the transfer. */
async function checkForFraud(_from: string, _to: string, _cents: number): Promise<void> {
  throw new Error('checkForFraud is not implemented')
}
