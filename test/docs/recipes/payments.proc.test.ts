/** Runs the recipe for payments with its locks on Redis and its invoices in PostgreSQL. */

import { Pool } from 'pg'
import { beforeEach, describe, expect, test, vi } from 'vitest'
import { postgresGuard } from '../../../src/fencing/index.ts'
import { connect, type DetachedLease, type Locks } from '../../../src/index.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { createThreeHosts, Host } from '../../harness/helpers/host.ts'
import { PRODUCTION_OPTIONS } from '../../harness/helpers/production-options.ts'
import { DatabaseServer, POSTGRES } from '../../harness/servers/database.ts'
import { readRecipe, readRecipeTable, replaceOnce } from './helpers/recipe.ts'
import {
  CALLER_COUNT,
  callConcurrently,
  createPoolClass,
  fail,
  getOutcome,
  revoke,
  startReplica,
} from './helpers/replica.ts'
import { startSharedRedis } from './helpers/shared-redis.ts'

const FILE = 'idempotent-payments.ts'
// A busy machine may need over 30 s for 500 handovers.
const RECIPE = replaceOnce(readRecipe(FILE), "'30s'", "'4m'")

type Charge = (payment: { cents: number; idempotencyKey: string }) => Promise<void>

const { server, locks, serverEnv } = await startSharedRedis()

describe.skipIf(DatabaseServer.isMissing(POSTGRES))('a payment', async () => {
  if (DatabaseServer.isMissing(POSTGRES)) return
  const postgres = closeAfterFile(await DatabaseServer.start(POSTGRES))
  const env = { ...serverEnv, DATABASE_URL: `postgres://test@127.0.0.1:${postgres.port}/postgres` }
  const pool = closeAfterFile(new Pool({ connectionString: env.DATABASE_URL }))
  pool.on('error', () => {})
  const guard = postgresGuard(pool)
  await pool.query(guard.schema)
  await pool.query(readRecipeTable(FILE))
  beforeEach(() =>
    pool.query(`TRUNCATE invoices;
      INSERT INTO invoices SELECT id, 100, 'open' FROM generate_series(0, 249) AS id`),
  )

  async function readStatus(): Promise<string> {
    const select = `SELECT status FROM invoices WHERE id = '42'`
    return (await pool.query<{ status: string }>(select)).rows[0]!.status
  }

  const startScript = (host: Host, app: string) =>
    host
      .writeFile('app.mjs', app)
      .writeFile('main.mjs', RECIPE)
      .start([process.execPath, 'main.mjs', '42'], env)

  /** Runs the script in this process. Its runs share the test's connections. */
  const pay = (id: number, client: Pick<Locks, 'run'>, charge: Charge, scope: object = {}) =>
    startReplica(RECIPE, {
      charge,
      process: { env, argv: ['', '', String(id)] },
      connect: () => ({ run: client.run.bind(client), close() {} }),
      postgresGuard: () => guard,
      Pool: createPoolClass(),
      ...scope,
    })

  test('is made once by three hosts', async () => {
    const app = `export const charge = async ({ idempotencyKey }) => console.log(idempotencyKey)`
    const results = await Promise.all(
      createThreeHosts().map((host) => startScript(host, app).ended),
    )
    expect(results).toMatchObject(results.map(() => ({ code: 0, stderr: '' })))
    const skipped = 'invoice 42 is not open, so nothing is charged\n'
    expect(results.map(({ stdout }) => stdout).sort()).toEqual([skipped, skipped, 'invoice:42\n'])
    expect(await readStatus()).toBe('paid')
  })

  test('that is in flight at SIGTERM is recorded, and its lock is released', async () => {
    const app = `import { once } from 'node:events'
      setInterval(() => {}, 1000)
      export async function charge() {
        const resumed = once(process, 'SIGHUP')
        console.log('working')
        await resumed
        // The two signals can arrive in either order, so give the shutdown time to begin.
        await new Promise((done) => setTimeout(done, 200))
      }`
    const program = startScript(new Host('one'), app)
    await program.waitForStdout('working')
    program.kill('SIGTERM')
    program.kill('SIGHUP')

    expect((await program.ended).stderr).toBe('')
    expect(await readStatus()).toBe('paid')
    expect(await locks.admin.inspect('invoice:42')).toBeUndefined()
  })

  test.each([1, 250])(
    'is made once for each of %i invoices, after a failed attempt',
    async (count) => {
      const charge = vi.fn<Charge>().mockImplementationOnce(fail)
      const replicas = [1, 2].map(() => closeAfterTest(connect(server.url, PRODUCTION_OPTIONS)))
      const outcomes = await callConcurrently(replicas, (client, index) =>
        pay(Math.floor(index / 2) % count, client, charge).then(() => 'paid'),
      )
      expect(outcomes).toEqual({ broken: 1, paid: CALLER_COUNT - 1 })
      expect(charge).toHaveBeenCalledTimes(count + 1)
    },
  )

  /**
   * A holder loses its lock while its charge is in flight. Another one pays the invoice, which is
   * then refunded. The first has a detached lease, so it notices the loss no more than a paused
   * process would, and only the database can stop it.
   */
  async function overtakeHolder(scope: object = {}) {
    const keys: string[] = []
    const lease = await locks.acquire('invoice:42', { detached: true, ttl: '1h' })
    const run = (_name: string, _options: object, fn: (lease: DetachedLease) => unknown) =>
      fn(lease)
    const charge: Charge = async ({ idempotencyKey }) => {
      if (keys.push(idempotencyKey) > 1) return
      await revoke(locks, 'invoice:42')
      await pay(42, locks, charge)
      await pool.query(`UPDATE invoices SET status = 'refunded' WHERE status = 'paid'`)
    }
    const outcome = await getOutcome(pay(42, { run } as Pick<Locks, 'run'>, charge, scope))
    return { outcome, keys, status: await readStatus() }
  }

  test("is charged under one key, and a stale holder's write is rejected", async () => {
    expect(await overtakeHolder()).toEqual({
      outcome: 'STALE_FENCING_TOKEN',
      keys: ['invoice:42', 'invoice:42'],
      status: 'refunded',
    })
  })

  test('is overwritten by the same stale holder without the guard', async () => {
    const transaction = (_lease: unknown, fn: (tx: Pool) => unknown) => fn(pool)
    const { status } = await overtakeHolder({ postgresGuard: () => ({ transaction }) })
    expect(status).toBe('paid')
  })
})
