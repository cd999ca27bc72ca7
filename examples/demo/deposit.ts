/**
 * One process of the demo, which makes one deposit. It reads the balance, waits for its cue from
 * main.ts, and writes the new balance. The wait stands for slow work, such as a call to an API.
 */
import { readFileSync } from 'node:fs'
import { DatabaseSync } from 'node:sqlite'
import { text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import { type Lease, LeaseLostError, StaleFencingTokenError, connect, subscribe } from 'holdfast'
import { sqlGuard } from 'holdfast/fencing'
import type { Report, Settings } from './processes.ts'
import { createLane } from './timeline.ts'

const settings = JSON.parse(process.argv[2] ?? '') as Settings
const { name, amount, prefix, ttl, isUnlocked, isStalling } = settings
const log = createLane(name, settings.startedAt)
const report = (message: Report) => process.send?.(message)

const database = new DatabaseSync(settings.databasePath)
database.exec('PRAGMA busy_timeout = 60000')
const guard = sqlGuard('sqlite')
const logger = {
  warn(message: string) {
    // The timeline shows the lost lease of a stalled holder, so that warning would only garble it.
    if (!(isStalling && message.includes('HOLDFAST_LEASE_LOST'))) console.warn(message)
  },
  debug() {},
}
const locks = connect(process.env['HOLDFAST_URL'] ?? 'file:', { prefix, logger })

subscribe('holdfast:queued', ({ ahead }) => {
  log(`waits, ${ahead} ahead`)
  report({ isQueued: true })
})

try {
  // `run` waits for the lock, calls `deposit` with the lease, and then releases the lock.
  if (isUnlocked) await deposit()
  else await locks.run('account', { ttl, wait: '1m' }, deposit)
} catch (error) {
  if (error instanceof StaleFencingTokenError) {
    log('write is REJECTED')
    report({ rejection: `${error.fencingToken} is older than ${error.latestToken}` })
  } else if (error instanceof LeaseLostError) {
    log('lease is lost')
  } else {
    throw error
  }
} finally {
  await locks.close()
}

async function deposit(lease?: Lease): Promise<void> {
  const balance = query(lease, 'SELECT balance FROM account')
  log(lease ? `locks, reads ${balance}` : `reads ${balance}`)
  if (isStalling) log('STALLS')
  report({ balance, readAt: Date.now() })

  // The cue is the end of stdin. A synchronous read blocks the event loop like a long garbage
  // collection, so holdfast cannot renew the lease.
  if (isStalling) {
    readFileSync(0)
    log(`wakes, tries ${balance} + ${amount}`)
  } else {
    await text(process.stdin)
    await sleep(400)
  }

  const saved = query(lease, 'UPDATE account SET balance = ? RETURNING balance', balance + amount)
  log(`writes ${balance} + ${amount}`, saved)
}

/** Runs a statement in its own transaction, which fails if a later holder has used the database. */
function query(lease: Lease | undefined, statement: string, ...values: number[]): number {
  database.exec('BEGIN IMMEDIATE')
  try {
    if (lease) guard.check(lease, (sql, params) => database.prepare(sql).all(...params))
    const row = database.prepare(statement).get(...values)
    database.exec('COMMIT')
    return Number(row?.['balance'])
  } catch (error) {
    database.exec('ROLLBACK')
    throw error
  }
}
