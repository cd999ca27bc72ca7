/** Runs three replicas of examples/orders-api under load, and pauses, kills and terminates them. */

import { spawn } from 'node:child_process'
import { Pool } from 'pg'
import { expect, onTestFinished, test } from 'vitest'
import { connect } from '../../../src/index.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { Program } from '../../harness/helpers/host.ts'
import { until } from '../../harness/helpers/until.ts'
import { DatabaseServer, POSTGRES } from '../../harness/servers/database.ts'
import { freePort } from '../../harness/servers/free-port.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { type Reply, send } from '../recipes/helpers/load.ts'
import { makeReportDue } from '../recipes/helpers/nightly-job.ts'

const isPostgresMissing = DatabaseServer.isMissing(POSTGRES)

interface Replica {
  readonly port: number
  readonly program: Program
}

interface Span {
  readonly name: string
  readonly traceId: string
  readonly spanId: string
  readonly links: readonly { readonly context: { readonly spanId: string } }[]
}

async function startReplica(script: string, env: NodeJS.ProcessEnv = {}): Promise<Replica> {
  const port = await freePort()
  const settings = { HOST: '127.0.0.1', PORT: String(port), SHUTDOWN_DELAY_MS: '0' }
  const program = new Program(
    spawn(process.execPath, [script], {
      env: { ...process.env, ...settings, ...env },
    }),
  )
  onTestFinished(async () => {
    program.kill('SIGKILL')
    await program.ended
  })
  const isReady = async () => (await send('GET', port, '/readyz')).status === 200
  await until(async () => !program.isRunning || (await isReady()), 'readiness')
  expect(program.isRunning, program.stderr).toBe(true)
  return { port, program }
}

function parseSpans({ program }: Replica): Span[] {
  const lines = program.stdout.split('\n').slice(0, -1)
  return lines.flatMap((line) => {
    const { traceId, span } = JSON.parse(line) as { traceId: string; span?: Span }
    return span ? [{ ...span, traceId }] : []
  })
}

test.skipIf(isPostgresMissing)(
  'no request fails on SIGTERM, and no update is lost on SIGSTOP or SIGKILL',
  async () => {
    const postgres = closeAfterTest(await DatabaseServer.start(POSTGRES))
    const redis = closeAfterTest(await RedisServer.start())
    const locks = closeAfterTest(connect(redis.url))
    await makeReportDue(locks, { cron: '@daily' })
    await locks.close()
    const DATABASE_URL = `postgres://test@127.0.0.1:${postgres.port}/postgres`
    const pool = new Pool({ connectionString: DATABASE_URL })
    onTestFinished(() => pool.end())
    const count = async (from: string): Promise<number> =>
      (await pool.query<{ count: number }>(`SELECT count(*)::int FROM ${from}`)).rows[0]!.count
    const start = (name: string): Promise<Replica> =>
      startReplica('examples/orders-api/main.ts', {
        DATABASE_URL,
        REDIS_URL: redis.url,
        PGAPPNAME: name,
      })
    const [first, second, third] = await Promise.all([start('one'), start('two'), start('three')])

    let itemCount = 0
    const acknowledged: string[] = []
    const addItem = async ({ port }: Replica, orderId: string): Promise<Reply> => {
      const item = `${orderId}/items/${(itemCount += 1)}`
      const reply = await send('PUT', port, `/orders/${item}`)
      if (reply.status === 200) acknowledged.push(item)
      return reply
    }
    /** Three clients for each replica contend for two orders, while it accepts connections. */
    let isLoadRunning = true
    const statuses = new Map<Replica, Reply['status'][]>()
    const runClient = async (replica: Replica, orderId: string): Promise<void> => {
      while (isLoadRunning) {
        const { status } = await addItem(replica, orderId)
        if (typeof status === 'string') return
        statuses.get(replica)!.push(status)
      }
    }
    const clients = [first, second, third].flatMap((replica) => {
      statuses.set(replica, [])
      return ['a', 'a', 'b'].map((orderId) => runClient(replica, orderId))
    })
    onTestFinished(() => void (isLoadRunning = false))
    const waitForProgress = async (replica: Replica): Promise<void> => {
      const target = statuses.get(replica)!.length + 10
      await until(() => statuses.get(replica)!.length >= target, 'more replies')
    }

    /** Signals a replica while it has a request in flight, in a transaction, past the guard. */
    const signalInTransaction = async (replica: Replica, name: string, signal: NodeJS.Signals) => {
      const orderId = signal
      expect((await addItem(replica, orderId)).status).toBe(200)
      const blocker = await pool.connect()
      await blocker.query(`BEGIN; SELECT FROM orders WHERE id = '${orderId}' FOR UPDATE`)
      const inFlight = addItem(replica, orderId)
      const blocked = `pg_stat_activity WHERE application_name = '${name}'
        AND wait_event_type = 'Lock' AND query LIKE 'insert into "orders"%'`
      await until(async () => (await count(blocked)) > 0, 'a blocked transaction')
      const queued = signal === 'SIGTERM' ? [addItem(replica, orderId)] : []
      await waitForProgress(replica)
      replica.program.kill(signal)
      if (signal === 'SIGTERM') await replica.program.waitForStdout('"msg":"stopping"')
      await blocker.query('COMMIT')
      blocker.release()
      return { replies: Promise.all([inFlight, ...queued]) }
    }

    // SIGTERM: the holder and a waiter both succeed.
    const terminated = await signalInTransaction(first, 'one', 'SIGTERM')
    expect(await terminated.replies).toMatchObject([{ status: 200 }, { status: 200 }])
    expect(await first.program.ended).toMatchObject({ code: 0, stderr: '' })
    expect(first.program.stdout).not.toMatch(/"level":[56]0/)
    expect(new Set([...statuses.values()].flat())).toEqual(new Set([200]))

    // SIGSTOP: the next holder gets through while the replica is still paused.
    const paused = await signalInTransaction(second, 'two', 'SIGSTOP')
    expect(await addItem(third, 'SIGSTOP')).toEqual({ status: 200, body: '{"total":10}' })
    second.program.kill('SIGCONT')
    expect(await paused.replies).toMatchObject([{ status: 503 }])
    await waitForProgress(second)
    await second.program.waitForStdout('"msg":"lock lost"')
    expect(new Set(statuses.get(third))).toEqual(new Set([200]))

    // SIGKILL: the remaining replica takes over the locks and the leadership.
    await signalInTransaction(third, 'three', 'SIGKILL')
    expect(await addItem(second, 'SIGKILL')).toEqual({ status: 200, body: '{"total":10}' })
    await waitForProgress(second)
    isLoadRunning = false
    await Promise.all(clients)

    const { rows } = await pool.query<{ item: string }>(
      `SELECT order_id || '/items/' || id AS item FROM items`,
    )
    expect(rows.map(({ item }) => item)).toEqual(expect.arrayContaining(acknowledged))
    const mispriced =
      'orders WHERE total <> (SELECT 5 * count(*) FROM items WHERE order_id = orders.id)'
    expect(await count(mispriced)).toBe(0)
    await until(async () => (await count(`items WHERE status = 'new'`)) === 0, 'the relay')
    expect(await count(`items WHERE status = 'reserved'`)).toBeGreaterThan(0)
    expect(await count('reports')).toBeGreaterThan(0)

    // The shutdown has flushed the spans, and a waiter links to a holder in another process.
    const spans = parseSpans(first)
    const ownSpanIds = new Set(spans.map(({ spanId }) => spanId))
    const requestTraceIds = spans.filter(({ name }) => name === 'PUT').map(({ traceId }) => traceId)
    const links = spans
      .filter(({ traceId }) => requestTraceIds.includes(traceId))
      .flatMap((span) => span.links)
    expect(links.some(({ context }) => !ownSpanIds.has(context.spanId))).toBe(true)
    // Each request that the terminated replica accepted has received its reply.
    expect(requestTraceIds).toHaveLength(statuses.get(first)!.length + 3)

    // An outage of the lock server fails only the readiness probe.
    await redis.kill()
    await until(async () => (await send('GET', second.port, '/readyz')).status === 503, 'a 503')
    expect((await send('GET', second.port, '/livez')).status).toBe(200)
  },
)

test.skipIf(isPostgresMissing)('npm run example starts its own servers', async () => {
  const { port, program } = await startReplica('tools/docs/orders-api.ts')
  const reply = { status: 200, body: '{"total":5}' }
  expect(await send('PUT', port, '/orders/7/items/book')).toEqual(reply)
  expect(await send('PUT', port, '/orders/7/items/book')).toEqual(reply)
  expect((await send('PUT', port, '/orders/%0A/items/book')).status).toBe(400)
  program.kill('SIGINT')
  // The servers' process shares stdout, so this also waits for its exit.
  expect((await program.ended).code).toBe(0)
})
