/** Sends SIGTERM to each documented shutdown program while it is under load. */

import { Agent } from 'node:http'
import { Queue } from 'bullmq'
import { Redis } from 'ioredis'
import { afterAll, beforeEach, expect, test } from 'vitest'
import { connect } from '../../../src/index.ts'
import { RECIPE_SERVER, readSnippet } from '../../../tools/docs/pages.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { Host, type Program } from '../../harness/helpers/host.ts'
import { until } from '../../harness/helpers/until.ts'
import { DatabaseServer, POSTGRES } from '../../harness/servers/database.ts'
import { freePort } from '../../harness/servers/free-port.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { send, startLoad } from './helpers/load.ts'
import { makeReportDue } from './helpers/nightly-job.ts'
import { readRecipe, runRecipe } from './helpers/recipe.ts'

const JOB_COUNT = 500

const server = await RedisServer.start()
const redis = new Redis(server.port)
const locks = connect(server.url)
const serverEnv = { HOLDFAST_URL: server.url, REDIS_URL: server.url }
const queue = new Queue('mail', { connection: { url: server.url } })
beforeEach(() => redis.flushall())
afterAll(async () => {
  await Promise.all([queue.close(), locks.close()])
  redis.disconnect()
  await server.end()
})

/** The application. After SIGTERM, each function still needs time and its database. */
const APP = `
  import { once } from 'node:events'
  import { setTimeout as sleep } from 'node:timers/promises'
  let isOpen = true
  async function work(name, durationMs) {
    console.log(name, 'started')
    await sleep(durationMs)
    if (!isOpen) throw new Error('the database is closed')
    console.log(name, 'finished')
    return name
  }
  export const database = { end: async () => void (isOpen = false) }
  export const pay = () => work('payment', 30)
  export const send = () => work('mail', 100)
  export async function makeReport() {
    const terminated = once(process, 'SIGTERM')
    console.log('reporting')
    await terminated
    await work('report', 1000)
  }
  export async function poll(signal) {
    console.log('leading')
    await once(signal, 'abort')
    await work('last poll', 100)
  }`

const readProgram = (id: string): string => readSnippet(id).replaceAll(RECIPE_SERVER, server.url)

async function addJobs(): Promise<void> {
  const createJob = (_: unknown, index: number) => ({ name: 'send', data: { tenant: index % 3 } })
  await queue.addBulk(Array.from({ length: JOB_COUNT }, createJob))
}

async function expectNoFailedJob({ stdout }: Program): Promise<void> {
  const completed = stdout.match(/mail started/g)!.length
  expect(await queue.getJobCounts('failed', 'active', 'completed', 'waiting')).toMatchObject({
    failed: 0,
    active: 0,
    completed,
    waiting: JOB_COUNT - completed,
  })
}

/** Sends SIGTERM while twelve clients contend for three locks, and returns their replies. */
async function terminateUnderLoad(program: Program, port: number) {
  const isListening = async () =>
    (await send('POST', port, '/orders/0/pay')).status !== 'ECONNREFUSED'
  await until(isListening, () => `the server: ${program.stderr}`)
  const paths = Array.from({ length: 12 }, (_, index) => `/orders/${index % 3}/pay`)
  const { replies, ended } = startLoad(port, paths)
  await until(() => replies.length > 24, 'replies')
  program.kill('SIGTERM')
  await Promise.all([ended, program.ended])
  expect(program.stderr).toBe('')
  expect(await Array.fromAsync(locks.admin.list())).toEqual([])
  return { statuses: [...new Set(replies.map(({ status }) => status))], count: replies.length + 1 }
}

test('a worker finishes its queue jobs, and exits', async () => {
  await addJobs()
  const code = readProgram('shutdown-worker')
  const program = new Host('one').writeFile('app.mjs', APP).runExample(code)
  await program.waitForStdout('mail finished')
  program.kill('SIGTERM')
  expect(await program.ended).toMatchObject({ code: 0, stderr: '' })
  await expectNoFailedJob(program)
  expect(await Array.fromAsync(locks.admin.list())).toEqual([])
})

test('requests, queue jobs, a scheduled job and a leader all finish', async () => {
  await addJobs()
  const port = await freePort()
  await makeReportDue(locks, { cron: '@daily' })
  const code = readProgram('shutdown-service')
  const program = new Host('one').writeFile('app.mjs', APP).runExample(code, { PORT: String(port) })
  for (const text of ['reporting', 'leading', 'mail finished']) await program.waitForStdout(text)

  const { statuses, count } = await terminateUnderLoad(program, port)

  expect(statuses).toEqual([200])
  expect(program.stdout.match(/payment started/g)).toHaveLength(count)
  await expectNoFailedJob(program)
  expect((await locks.admin.inspectJob('report'))?.lastSuccess).toBeDefined()
  expect(program.stdout).toContain('last poll finished')
  expect((await program.ended).code).toBe(0)
})

test('after the drain deadline, a job is interrupted before the database is closed', async () => {
  const app = APP.replace('makeReport()', 'makeReport({ signal })').replace(
    "once(process, 'SIGTERM')",
    "once(signal, 'abort')",
  )
  await makeReportDue(locks, { cron: '@daily' })
  const code = readProgram('shutdown-service').replace('20_000', '100')
  const program = new Host('one').writeFile('app.mjs', app).runExample(code, { PORT: '0' })
  await program.waitForStdout('reporting')
  program.kill('SIGTERM')

  expect((await program.ended).code).toBe(0)
  expect(program.stdout).toContain('report finished')
  expect(program.stderr).toContain('HOLDFAST_JOB_FAILED')
  expect(await locks.admin.inspect('report')).toBeUndefined()
})

test('a committed payment is reported as a success, even if its lease was lost', async ({
  skip,
}) => {
  skip(DatabaseServer.isMissing(POSTGRES))
  const database = closeAfterTest(await DatabaseServer.start(POSTGRES))
  const port = await freePort()
  const imports = `import { postgresGuard } from 'holdfast/fencing'
    import pg from 'pg'
    const pool = new pg.Pool({ connectionString: 'postgres://test@127.0.0.1:${database.port}/postgres' })
    await pool.query(postgresGuard(pool).schema)`
  const app = `${imports}\n${APP}`.replace(
    "() => work('payment', 30)",
    // The adapter holds back the news of the commit until the lease is lost.
    `(_, lease) => postgresGuard({
      query: async (tx, sql) => (await tx.query(sql)).rows,
      async transact(fn) {
        const tx = await pool.connect()
        await tx.query('BEGIN').then(() => fn(tx)).then(() => tx.query('COMMIT'))
        const resumed = once(process, 'SIGHUP')
        console.log('paying')
        await resumed
      },
    }).transaction(lease, () => 'paid')`,
  )
  const logLoss = `import { subscribe } from 'holdfast'
    subscribe('holdfast:lost', () => console.log('lost'))`
  const code = `${logLoss}\n${readProgram('shutdown-service')}`
  const program = new Host('one').writeFile('app.mjs', app).runExample(code, { PORT: String(port) })
  await program.waitForStdout('leading')
  const reply = send('POST', port, '/7')
  await program.waitForStdout('paying')
  const [holder] = (await locks.admin.inspect('order:/7'))!.holders
  await locks.admin.forceRelease('order:/7', holder!.fencingToken)
  await program.waitForStdout('lost')
  program.kill('SIGHUP')

  expect(await reply).toEqual({ status: 200, body: 'paid' })
})

test('NestJS completes the requests in flight, including those that wait for a lock', async () => {
  const port = await freePort()
  const program = new Host('one')
    .writeFile('package.json', '{ "type": "module" }')
    .writeFile('pay.js', APP)
    .runExample(readProgram('shutdown-nestjs'), { PORT: String(port) })

  const { statuses, count } = await terminateUnderLoad(program, port)

  expect(statuses).toEqual([201])
  expect(program.stdout.match(/payment started/g)).toHaveLength(count)
})

test('both NestJS programs close the locks in the same hook', () => {
  const getClosingHook = (id: string) =>
    /async (\w+)\(.*\n *await this\.locks\.close/.exec(readProgram(id))![1]
  expect(getClosingHook('nestjs-job')).toBe(getClosingHook('shutdown-nestjs'))
})

test('the recipe for a web server completes the requests in flight', async () => {
  const port = await freePort()
  const env = { ...serverEnv, PORT: String(port) }
  const program = runRecipe(new Host('one'), readRecipe('one-request-per-user.ts'), { env })

  const { statuses, count } = await terminateUnderLoad(program, port)

  expect(statuses).toEqual([200])
  expect(await redis.get('points:undefined')).toBe(String(count))
  expect((await program.ended).code).toBe(0)
})

/** Work that is in flight at SIGTERM. The timer keeps the process alive, as a database pool does. */
const INTERRUPTED_APP = `
  import { once } from 'node:events'
  setInterval(() => {}, 1000)
  async function work() {
    const resumed = once(process, 'SIGHUP')
    console.log('working')
    await resumed
    return false
  }
  export { work as pay, work as sellOne, work as isSold, work as sellIfUnsold }`

/** @param source - The file name of a recipe, or the ID of a block. */
function startInterruptedProgram(source: string, env: NodeJS.ProcessEnv): Program {
  const host = new Host('one')
  if (source.endsWith('.ts'))
    return runRecipe(host, readRecipe(source), {
      app: INTERRUPTED_APP,
      env: { ...serverEnv, ...env },
    })
  return host
    .writeFile('app.mjs', INTERRUPTED_APP)
    .runExample(readProgram(source).replace(/from '\.\/.*'/, "from './app.mjs'"), env)
}

test.each([
  ['load-shedding.ts', '/items/7/buy', 201, []],
  ['reservation.ts', '/seats/7/reserve', 200, ['seat:7']],
  ['express-route', '/orders/7/pay', 200, []],
  ['fastify-route', '/orders/7/pay', 200, []],
  ['hono-middleware', '/orders/7/pay', 200, []],
])(
  '%s answers the request that holds a lock, ends its connection, and exits',
  async (source, path, status, keptLocks) => {
    const port = await freePort()
    const program = startInterruptedProgram(source, { PORT: String(port) })
    const probe = async (agent = new Agent()) => (await send('GET', port, '/', agent)).status
    await until(async () => (await probe()) === 404, 'the server')
    const keepAlive = new Agent({ keepAlive: true })
    const reply = send('POST', port, path, keepAlive)
    await program.waitForStdout('working')

    program.kill('SIGTERM')
    await until(async () => (await probe()) === 'ECONNREFUSED', 'the drain')
    program.kill('SIGHUP')

    expect((await reply).status).toBe(status)
    // The connection may serve one more request, whose response closes it.
    expect(await probe(keepAlive)).not.toBe(503)
    expect(await probe(keepAlive)).toBe('ECONNREFUSED')
    expect(await program.ended).toMatchObject({ code: 0, stderr: '' })
    expect(await Array.fromAsync(locks.admin.list(), ({ name }) => name)).toEqual(keptLocks)
  },
)

test('the recipe for BullMQ leaves the jobs that it has not fetched in the queue', async () => {
  await addJobs()
  const program = runRecipe(new Host('one'), readRecipe('bullmq-tenants.ts'), {
    app: APP,
    env: serverEnv,
  })
  await program.waitForStdout('mail finished')
  program.kill('SIGTERM')

  expect(await program.ended).toMatchObject({ code: 0, stderr: '' })
  await expectNoFailedJob(program)
})

test.each([
  ['an uncaught exception', 'throw error'],
  ['an unhandled rejection', 'void Promise.reject(error)'],
])('after %s, the leader finishes its work and resigns', async (_, crash) => {
  const app = `${APP}\nconst error = new Error('a bug')\nprocess.on('SIGHUP', () => { ${crash} })`
  // `close()` makes this call reject, which is a second uncaught error.
  const code = `${readProgram('uncaught-exception')}
    const { setTimeout: sleep } = await import('node:timers/promises')
    await locks.run('import', ({ signal }) => (console.log('importing'), sleep(1e6, 0, { signal })))`
  const program = new Host('one').writeFile('app.mjs', app).runExample(code)
  await program.waitForStdout('leading')
  await program.waitForStdout('importing')
  program.kill('SIGHUP')

  expect(await program.ended).toMatchObject({
    code: 1,
    stdout: expect.stringContaining('last poll finished'),
    stderr: expect.stringContaining('a bug'),
  })
  expect(await locks.election('poller').leader()).toBeUndefined()
})
