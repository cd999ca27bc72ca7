/**
 * `npm run demo`: real processes update one SQLite balance, in four scenes. deposit.ts has the code
 * that uses the lock. This file directs the scenes, and exits with 1 if the lock breaks a promise.
 *
 * Messages order the steps, so the outcomes do not depend on the speed of the machine.
 */
import { randomUUID } from 'node:crypto'
import { mkdtempSync, rmSync } from 'node:fs'
import { constants, tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { setTimeout as sleep } from 'node:timers/promises'
import { type Locks, connect } from 'holdfast'
import { sqlGuard } from 'holdfast/fencing'
import { type Deposit, type Settings, killAll, startDeposit } from './processes.ts'
import { type Name, createLane, formatSeconds, printOutcome, printScene } from './timeline.ts'

const AMOUNTS = { Alice: 10, Bob: 20, Carol: 30 }
const SHORT_TTL = '3s'
const NEXT_STEPS = `
The lock kept every promise. What to try next:
   Read the code     examples/demo/deposit.ts
   Use your server   HOLDFAST_URL=redis://localhost npm run demo
   Lock a command    npx holdfast run demo --url file: -- echo "my turn"
   Write your own    docs/getting-started.md`

async function showLostUpdates(): Promise<void> {
  printScene('1. Without a lock, updates are lost')
  const alice = await start('Alice', { isUnlocked: true })
  const bob = await start('Bob', { isUnlocked: true })
  const carol = await start('Carol', { isUnlocked: true })
  for (const deposit of [alice, bob, carol]) await deposit.finish()
  printOutcome('red', `✗ The balance is ${readBalance()}, but should be 160.`)
}

async function showTurns(): Promise<void> {
  printScene('2. With the lock, callers take turns')
  const deposits = [await start('Alice'), await start('Bob'), await start('Carol')]
  const [, bob, carol] = await Promise.all(deposits.map((deposit) => deposit.finish()))
  check(readBalance() === 160, 'no update is lost')
  check(bob?.balance === 110 && carol?.balance === 130, 'callers are served in order')
  printOutcome('green', `✓ The balance is ${readBalance()}, and the callers were served in order.`)
}

async function showCrash(): Promise<void> {
  printScene('3. A holder is killed, and the next one takes over')
  const alice = await start('Alice', { ttl: SHORT_TTL })
  const bob = await start('Bob')
  const killedAt = Date.now()
  createLane('Alice', startedAt)('is KILLED (kill -9)')
  await alice.kill()
  const { readAt = NaN } = await bob.finish()
  check(readBalance() === 120, 'the next caller takes over after a crash')
  const delay = formatSeconds(readAt - killedAt)
  const reason = backendKind === 'file' ? 'local locks detect a crash' : "Alice's lease expired"
  printOutcome('green', `✓ Bob took over after ${delay}, because ${reason}.`)
}

async function showStall(): Promise<void> {
  printScene(`4. A holder stalls beyond its ${SHORT_TTL} lease, and writes too late`)
  const alice = await start('Alice', { ttl: SHORT_TTL, isStalling: true })
  const bob = await start('Bob')
  await bob.finish()
  const { rejection } = await alice.finish()
  check(rejection !== undefined && readBalance() === 120, 'a late write is rejected')
  printOutcome(
    'green',
    `✓ The balance is still ${readBalance()}. The database rejected Alice's write, because`,
    `  her fencing token ${rejection}.`,
  )
}

function start(name: Name, options?: Partial<Settings>): Promise<Deposit> {
  interrupt.signal.throwIfAborted()
  return startDeposit({ name, amount: AMOUNTS[name], prefix, databasePath, startedAt, ...options })
}

function readBalance(): number {
  return Number(database.prepare('SELECT balance FROM account').get()?.['balance'])
}

function check(isKept: boolean, promise: string): void {
  if (!isKept) throw new Error(`the lock broke its promise that ${promise}`)
}

/** Removes killed processes from the queue, without waiting for their leases to expire. */
async function clearQueue(): Promise<void> {
  const { waiters = [], holders = [] } = (await locks.admin.inspect('account')) ?? {}
  for (const { fencingToken } of [...waiters, ...holders])
    await locks.admin.forceRelease('account', fencingToken)
}

async function connectOrExit(): Promise<Locks> {
  try {
    const client = connect(process.env['HOLDFAST_URL'] ?? 'file:', { prefix })
    await client.run('account', () => {}) // fails if the backend is unreachable or read-only
    return client
  } catch (error) {
    console.error(`The demo cannot start: ${(error as Error).message}`)
    console.error('Check HOLDFAST_URL. Without it, the demo keeps its lock in your home directory.')
    process.exit(1)
  }
}

const prefix = `demo-${randomUUID().slice(0, 8)}:`
const locks = await connectOrExit()
const { backendKind } = locks.admin

const interrupt = new AbortController()
for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const)
  process.on(signal, () => {
    process.exitCode = 128 + constants.signals[signal]
    interrupt.abort()
    void killAll()
  })

const directory = mkdtempSync(join(tmpdir(), 'holdfast-demo-'))
const databasePath = join(directory, 'bank.db')
const database = new DatabaseSync(databasePath)
const startedAt = Date.now()
process.on('exit', () => {
  database.close()
  rmSync(directory, { recursive: true, force: true })
})

try {
  database.exec('CREATE TABLE account AS SELECT 100 AS balance')
  database.exec(sqlGuard('sqlite').schema)
  console.log('Three processes deposit 10, 20 and 30 into one account in SQLite.')
  console.log(`Each scene starts with a balance of 100. The lock uses the ${backendKind} backend.`)
  for (const showScene of [showLostUpdates, showTurns, showCrash, showStall]) {
    database.exec('UPDATE account SET balance = 100')
    await showScene()
    await sleep(700, undefined, { signal: interrupt.signal }) // time to read the outcome
  }
  console.log(NEXT_STEPS)
} catch (error) {
  await killAll()
  if (!interrupt.signal.aborted) {
    console.error(`\nThe demo failed: ${(error as Error).message}`)
    process.exitCode = 1
  }
  // If the server is unreachable, the leases expire by themselves.
  await clearQueue().catch(() => {})
} finally {
  await locks.close()
}
