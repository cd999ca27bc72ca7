/** Runs the transfer recipe on three replicas, one of which is paused beyond its lease. */

import { Redis } from 'ioredis'
import { Pool } from 'pg'
import { describe, expect, test } from 'vitest'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { Host, type Program } from '../../harness/helpers/host.ts'
import { DatabaseServer, POSTGRES } from '../../harness/servers/database.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { readRecipe, readRecipeTable, replaceOnce, runRecipe } from './helpers/recipe.ts'

const TRANSFER = replaceOnce(readRecipe('transfer.ts'), './transfer-postgres.ts', './balances.mjs')
const ON_POSTGRES = readRecipe('transfer-postgres.ts')
const ON_REDIS = readRecipe('transfer-redis.ts')

/** The paused transfer goes from `a` to `b`, while the other replicas move money from `b` to `c`. */
const IDS = ['a', 'b', 'c', '0', '1', '2', '3', '4', '5', '6', '7']
const INITIAL_CENTS = 1_000_000
const TOTAL_CENTS = IDS.length * INITIAL_CENTS

/** The methods of the guards, without their checks. */
const UNGUARDED = `
  const postgresGuard = (pool) => ({ transaction: (lease, fn) => fn(pool) })
  const redisGuard = (redis) => ({
    get: (lease, key) => redis.get(key),
    script: (lua) => (lease, { keys, args }) => redis.eval(lua, keys.length, ...keys, ...args),
  })`

/** Lets a replica pause after `assertHeld`, where only the guard can stop it. */
const PAUSING_BALANCES = `
  import * as store from './store.mjs'
  export const { readBalance } = store
  export async function writeBalances(lease, ids, balances) {
    await globalThis.beforeWrite?.(ids[0])
    return store.writeBalances(lease, ids, balances)
  }`

const PRELUDE = `
  import { transfer, transferAll } from './transfer.mjs'
  const settle = (call) => call.then(() => 'ok', (error) => error.code ?? error.message)
  const startTransfers = (length) =>
    Array.from({ length }, (_, i) => settle(transfer(i % 8, (i + 1 + (i % 7)) % 8, 1)))
  async function report(calls) {
    console.log(JSON.stringify(await Promise.all(calls)))
    process.exit()
  }`

const PAUSED_REPLICA = `
  let others = []
  globalThis.beforeWrite = async (from) => {
    if (from !== 'a') return
    others = startTransfers(199)
    await new Promise(setImmediate)
    console.log('paused')
    process.kill(process.pid, 'SIGSTOP')
  }
  await report([await settle(transfer('a', 'b', 30)), ...others])`

const HEALTHY_REPLICA = `
  const others = startTransfers(199)
  const overtaking = await settle(transfer('b', 'c', 10_000))
  console.log('overtaken')
  await report([overtaking, ...others])`

interface Store {
  readonly env: NodeJS.ProcessEnv
  /** In the order of `IDS`. */
  readonly readBalances: () => Promise<number[]>
}

async function openPostgres(): Promise<Store> {
  const { port } = closeAfterTest(await DatabaseServer.start(POSTGRES))
  const url = `postgres://test@127.0.0.1:${port}/postgres`
  const pool = closeAfterTest(new Pool({ connectionString: url }).on('error', () => {}))
  await pool.query(readRecipeTable('transfer-postgres.ts'))
  await pool.query('INSERT INTO accounts SELECT unnest($1::text[]), $2', [IDS, INITIAL_CENTS])
  const select = 'SELECT cents FROM accounts ORDER BY array_position($1, id)'
  return {
    env: { DATABASE_URL: url },
    readBalances: async () =>
      (await pool.query<{ cents: number }>(select, [IDS])).rows.map(({ cents }) => cents),
  }
}

async function openRedis(url: string): Promise<Store> {
  const redis = closeAfterTest(new Redis(url))
  const keys = IDS.map((id) => `account:${id}`)
  for (const key of keys) await redis.set(key, INITIAL_CENTS)
  return { env: { REDIS_URL: url }, readBalances: async () => (await redis.mget(keys)).map(Number) }
}

async function readOutcomes(replica: Program): Promise<string[]> {
  const { code, stdout, stderr } = await replica.ended
  expect(code, stderr).toBe(0)
  return JSON.parse(stdout.slice(stdout.indexOf('['))) as string[]
}

const sum = (values: readonly number[]): number => values.reduce((a, b) => a + b)

describe.each([
  { name: 'Redis', guarded: ON_REDIS, open: openRedis },
  ...(DatabaseServer.isMissing(POSTGRES)
    ? []
    : [{ name: 'PostgreSQL', guarded: ON_POSTGRES, open: openPostgres }]),
])('balances in $name', ({ guarded, open }) => {
  async function deploy(balancesCode: string) {
    const { url } = closeAfterTest(await RedisServer.start())
    const { env, readBalances } = await open(url)
    function start(main: string, ttl = '1m'): Program {
      const host = new Host('replica')
        // A busy machine must not make a healthy replica time out.
        .writeFile('transfer.mjs', replaceOnce(TRANSFER, "wait: '20s'", `ttl: '${ttl}'`))
        .writeFile('balances.mjs', PAUSING_BALANCES)
        .writeFile('store.mjs', balancesCode)
      const app = 'export const checkForFraud = () => {}'
      return runRecipe(host, PRELUDE + main, { app, env: { ...env, HOLDFAST_URL: url } })
    }
    return { start, readBalances }
  }

  async function runTransfers(balancesCode: string) {
    const { start, readBalances } = await deploy(balancesCode)
    const paused = start(PAUSED_REPLICA, '4s')
    await paused.waitForStdout('paused')
    const healthy = [start(HEALTHY_REPLICA), start(HEALTHY_REPLICA)]
    for (const replica of healthy) await replica.waitForStdout('overtaken')
    paused.kill('SIGCONT')
    const outcomes = (await Promise.all([paused, ...healthy].map(readOutcomes))).flat()
    return { outcomes, balances: await readBalances() }
  }

  test('600 concurrent transfers keep the total', async () => {
    const { outcomes, balances } = await runTransfers(guarded)
    expect(sum(balances)).toBe(TOTAL_CENTS)
    expect(balances.slice(0, 3)).toEqual([1_000_000, 980_000, 1_020_000])
    expect(outcomes[0]).toMatch(/LEASE_LOST|STALE_FENCING_TOKEN/)
    expect(outcomes.slice(200)).toEqual(Array.from({ length: 400 }, () => 'ok'))
  })

  test('without the guard, the same transfers create money', async () => {
    const [guardImport] = /.*'holdfast\/fencing'/.exec(guarded)!
    const { balances } = await runTransfers(replaceOnce(guarded, guardImport, UNGUARDED))
    expect(sum(balances)).toBeGreaterThan(TOTAL_CENTS)
  })

  test('a transfer that throws changes nothing, and a nested one does not deadlock', async () => {
    const { start, readBalances } = await deploy(guarded)
    const replica = start(`
      const invalid = [[1, '1', 5], ['a', 'b', '5'], ['a', 'b', -5], ['a', 'b', 3e6], ['a', 'x', 5]]
      const calls = [...invalid.map((args) => transfer(...args)), transferAll('b', 'a')]
      await report(calls.map(settle))`)
    expect(await readOutcomes(replica)).toEqual([
      'same account',
      'invalid amount',
      'invalid amount',
      'insufficient funds',
      'no account x',
      'ok',
    ])
    expect(await readBalances()).toEqual([2_000_000, 0, ...IDS.slice(2).map(() => INITIAL_CENTS)])
  })
})
