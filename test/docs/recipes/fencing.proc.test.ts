/** Runs the guide's fenced handler and its checkout, and takes their locks away. */

import { DatabaseSync } from 'node:sqlite'
import { Redis } from 'ioredis'
import { Pool } from 'pg'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { postgresGuard, redisGuard, sqlGuard } from '../../../src/fencing/index.ts'
import { type Lease, type Locks, connect } from '../../../src/index.ts'
import { RECIPE_SERVER, readSnippet } from '../../../tools/docs/pages.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { Host, type Program } from '../../harness/helpers/host.ts'
import { until } from '../../harness/helpers/until.ts'
import { DatabaseServer, POSTGRES } from '../../harness/servers/database.ts'
import { Etcd } from '../../harness/servers/etcd.ts'
import { freePort } from '../../harness/servers/free-port.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

/** Defines `stall`, which stands in for a slow call. It returns on SIGUSR2. */
const STALL = `
  const stall = () => new Promise((resume) => {
    process.once('SIGUSR2', resume)
    setInterval(() => {}, 1000) // A signal listener does not keep the process alive.
    console.log('stalled')
  })`

describe.skipIf(DatabaseServer.isMissing(POSTGRES))('with PostgreSQL', () => {
  let postgres: DatabaseServer
  let redis: RedisServer
  let databaseUrl: string
  let pool: Pool
  let locks: Locks

  beforeAll(async () => {
    postgres = await DatabaseServer.start(POSTGRES)
    redis = await RedisServer.start()
    databaseUrl = `postgres://test@127.0.0.1:${postgres.port}/postgres`
    pool = new Pool({ connectionString: databaseUrl })
    locks = connect(redis.url)
    await pool.query(postgresGuard(pool).schema)
    await pool.query(`CREATE TABLE chats (id text PRIMARY KEY, text text);
      CREATE TABLE sale (seat text PRIMARY KEY, buyer text, payment text)`)
  })

  afterAll(async () => {
    await Promise.all([locks.close(), pool.end()])
    await Promise.all([postgres.end(), redis.end()])
  })

  async function forceReleaseOnceStalled(program: Program, name: string): Promise<void> {
    await program.waitForStdout('stalled')
    const [holder] = (await locks.admin.inspect(name))!.holders
    await locks.admin.forceRelease(name, holder!.fencingToken)
  }

  const getPgEnv = (): NodeJS.ProcessEnv => ({
    PGHOST: '127.0.0.1',
    PGPORT: String(postgres.port),
    PGUSER: 'test',
    PGDATABASE: 'postgres',
  })

  async function startChat(id: string) {
    await pool.query(`INSERT INTO chats VALUES ($1, 'hello')`, [id])
    const model = `${STALL}
      export async function continueChat(chat, message) {
        if (message === 'slow') await stall()
        return chat + ' ' + message
      }`
    const port = await freePort()
    const program = new Host('one')
      .writeFile('package.json', '{ "type": "module" }')
      .writeFile('model.js', model)
      .runExample(readSnippet('fenced-chat-handler'), {
        PORT: String(port),
        REDIS_URL: redis.url,
        ...getPgEnv(),
      })
    const url = `http://127.0.0.1:${port}/chats/${id}`
    await until(() => fetch(url).then(Boolean, () => false), 'the web server')
    return {
      program,
      post: async (body: string) => (await fetch(url, { method: 'POST', body })).status,
      read: async () => (await pool.query('SELECT text FROM chats WHERE id = $1', [id])).rows,
    }
  }

  test('the fenced update changes the price, but not after a takeover', async () => {
    await pool.query('CREATE TABLE products AS SELECT 7 AS id, 10 AS price')
    // Without the exit, the pool's idle connection would keep the process for ten seconds.
    const code = `${readSnippet('fenced-price-update').replace(RECIPE_SERVER, redis.url)}\nprocess.exit()`
    const stalling = code.replace('= 30', '= 20').replace('await guard', 'await stall(); $&')
    const stale = new Host('one').runExample(`${STALL}\n${stalling}`, getPgEnv())
    await forceReleaseOnceStalled(stale, 'product:7')
    expect(await new Host('two').runExample(code, getPgEnv()).ended).toMatchObject({ code: 0 })
    stale.kill('SIGUSR2')
    expect((await stale.ended).stderr).toMatch(/LEASE_LOST|STALE_FENCING_TOKEN/)
    expect((await pool.query('SELECT price FROM products')).rows).toEqual([{ price: 30 }])
  })

  test('after a move from Redis to etcd, the error leads to the steps that reset each guard', async () => {
    const etcd = closeAfterTest(await Etcd.start())
    const client = closeAfterTest(new Redis(redis.port))
    const sqlite = new DatabaseSync(':memory:')
    sqlite.exec(sqlGuard('sqlite').schema)
    const checks = [
      (lease: Lease) => postgresGuard(pool).transaction(lease, async () => {}),
      async (lease: Lease) =>
        sqlGuard('sqlite').check(lease, (text, values) => sqlite.prepare(text).all(...values)),
      (lease: Lease) => redisGuard(client).set(lease, 'moved', 1),
    ]
    const checkAll = async (url: string): Promise<unknown[]> => {
      await using app = connect(url, { wait: '1m', ttl: '5m' })
      const run = (check: (lease: Lease) => Promise<unknown>) =>
        app.run('moved', check).then(() => 'accepted', String)
      return await Promise.all(checks.map(run))
    }
    const etcdUrl = `etcd://127.0.0.1:${etcd.members[0]!.port}`
    expect(await checkAll(redis.url)).toEqual(Array(3).fill('accepted'))
    const advice = /change of backend .*docs\/[\w/-]+\.md#/
    expect(await checkAll(etcdUrl)).toEqual(Array(3).fill(expect.stringMatching(advice)))

    await pool.query(readSnippet('reset-postgres-guard'))
    sqlite.exec(readSnippet('reset-sql-guard'))
    await client.del(await client.keys(readSnippet('redis-guard-keys')))
    expect(await checkAll(etcdUrl)).toEqual(Array(3).fill('accepted'))
  })

  test('the handler answers 500 and writes nothing after a takeover', async () => {
    const { program, post, read } = await startChat('taken')
    const stale = post('slow')
    await forceReleaseOnceStalled(program, 'chat:taken')
    expect(await post('fast')).toBe(200)
    program.kill('SIGUSR2')
    expect(await stale).toBe(500)
    expect(await read()).toEqual([{ text: 'hello fast' }])
  })

  test('the handler answers 200 if it loses its lease during its commit', async () => {
    const { post, read } = await startChat('lost')
    // A deferred trigger holds up the commit for as long as this connection has the advisory lock.
    const blocker = await pool.connect()
    await blocker.query(`
      SELECT pg_advisory_lock(1);
      CREATE FUNCTION await_test() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
      CREATE CONSTRAINT TRIGGER slow_commit AFTER UPDATE ON chats INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION await_test()`)
    const lost = post('fast')
    await expect
      .poll(() => pool.query(`SELECT FROM pg_locks WHERE locktype = 'advisory' AND NOT granted`))
      .toMatchObject({ rowCount: 1 })
    const { holders } = (await locks.admin.inspect('chat:lost'))!
    await locks.admin.forceRelease('chat:lost', holders[0]!.fencingToken)
    blocker.release(true)
    expect(await lost).toBe(200)
    expect(await read()).toEqual([{ text: 'hello fast' }])
  })

  /** Returns a function that buys the seat in a new process, and stalls in the given step. */
  function prepareCheckout(seat: string): (buyer: string, stallIn?: string) => Program {
    const payments = `${STALL}
      export async function authorize(buyer) {
        if (process.env.STALL_IN === 'authorize') await stall()
        return buyer + ':' + process.pid
      }
      export async function capture(payment) {
        if (process.env.STALL_IN === 'capture') await stall()
        console.log('captured', payment)
      }`
    const code = readSnippet('fenced-checkout')
      .replace('redis://localhost', redis.url)
      .replace('postgres://localhost', databaseUrl)
    const host = new Host('one')
      .writeFile('package.json', '{ "type": "module" }')
      .writeFile('payments.js', payments)
    host.compile(
      `${code}\nconsole.log(await buy('${seat}', process.env.BUYER).catch(() => 'failed'))`,
    )
    return (BUYER, STALL_IN = '') =>
      host.start([process.execPath, 'program.mjs'], { BUYER, STALL_IN })
  }

  const readSales = async (seat: string): Promise<{ buyer: string; payment: string }[]> =>
    (await pool.query('SELECT buyer, payment FROM sale WHERE seat = $1', [seat])).rows

  test('the checkout sells a seat once, and takes no money from the buyer who lost the lock', async () => {
    const buy = prepareCheckout('12')
    const stale = buy('ada', 'authorize')
    await forceReleaseOnceStalled(stale, 'seat:12')
    await buy('bob').waitForStdout('bought')
    stale.kill('SIGUSR2')
    await stale.waitForStdout('failed')
    const retry = buy('ada')
    await retry.waitForStdout('sold out')
    expect(stale.stdout + retry.stdout).not.toContain('captured')
    expect(await readSales('12')).toMatchObject([{ buyer: 'bob' }])
  })

  test('a retry of a rejected checkout pays for the seat with a new payment', async () => {
    const buy = prepareCheckout('13')
    const stale = buy('ada', 'authorize')
    await forceReleaseOnceStalled(stale, 'seat:13')
    await locks.run('seat:13', (lease) => postgresGuard(pool).transaction(lease, () => {}))
    stale.kill('SIGUSR2')
    await stale.waitForStdout('failed')
    const retry = buy('ada')
    await retry.waitForStdout('bought')
    const [sale] = await readSales('13')
    expect(stale.stdout).not.toContain('captured')
    expect(retry.stdout).toBe(`captured ${sale!.payment}\nbought\n`)
  })

  test('a retry after a crash captures the payment that the sale has stored', async () => {
    const buy = prepareCheckout('14')
    const crashed = buy('ada', 'capture')
    await forceReleaseOnceStalled(crashed, 'seat:14')
    crashed.kill('SIGKILL')
    const sales = await readSales('14')
    const retry = buy('ada')
    await retry.waitForStdout('bought')
    expect(retry.stdout).toBe(`captured ${sales[0]!.payment}\nbought\n`)
    expect(await readSales('14')).toEqual(sales)
  })
})
