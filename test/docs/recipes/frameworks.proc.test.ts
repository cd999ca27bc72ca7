/**
 * Runs the program for each framework in three processes that share a server, with the real
 * packages and the code of the docs.
 */

import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { connect } from '../../../src/index.ts'
import { RECIPE_SERVER, readSnippet } from '../../../tools/docs/pages.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { createThreeHosts, Host, type Program } from '../../harness/helpers/host.ts'
import { PRODUCTION_OPTIONS } from '../../harness/helpers/production-options.ts'
import { until } from '../../harness/helpers/until.ts'
import { freePort } from '../../harness/servers/free-port.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { adaptNightlyJob, makeReportDue } from './helpers/nightly-job.ts'

async function startServer(): Promise<RedisServer> {
  return closeAfterTest(await RedisServer.start())
}

function useProductionClient(code: string, url: string): string {
  return code.replace(/connect\(.*?\)/, `connect('${url}', ${JSON.stringify(PRODUCTION_OPTIONS)})`)
}

/** Most projects in TypeScript are ES modules, and their imports end in `.js`. */
function useEsModules(host: Host): Host {
  return host.writeFile('package.json', '{ "type": "module" }')
}

/** @param files the modules that the program imports, by name */
function startReplicas(
  code: string,
  files: Readonly<Record<string, string>>,
  env: (index: number) => NodeJS.ProcessEnv,
): Program[] {
  return createThreeHosts().map((host, index) => {
    for (const [name, text] of Object.entries(files)) host.writeFile(name, text)
    return useEsModules(host).runExample(code, env(index))
  })
}

test('the plain handler pays a free order, and answers 409 for a busy one', async () => {
  const { url } = await startServer()
  await closeAfterTest(connect(url)).acquire('order:busy', { ttl: '5m' })
  const code = `${readSnippet('payment-handler').replace(RECIPE_SERVER, url)}
    for (const id of ['busy', 'free']) {
      const response = await handlePayment(id)
      console.log(response.status, await response.text())
    }`
  const program = useEsModules(new Host('one'))
    .writeFile('pay.js', 'export const pay = async (id) => ({ paid: id })')
    .runExample(code)
  expect(await program.ended).toMatchObject({ code: 0, stdout: '409 \n200 {"paid":"free"}\n' })
})

const instrumentation = readSnippet('nextjs-instrumentation')

test('Next.js: register starts the job', async () => {
  const { url } = await startServer()
  const code = [
    useProductionClient(readSnippet('nextjs-client'), url),
    instrumentation.replace(/.*import\('.\/locks.js'\).*/, ''),
    'await register()',
  ].join('\n')
  const program = useEsModules(new Host('one')).runExample(code, { NEXT_RUNTIME: 'nodejs' })
  const { admin } = closeAfterTest(connect(url))
  await expect.poll(() => admin.inspectJob('sync')).toBeDefined()
  await admin.triggerJob('sync')
  await program.waitForStdout('syncing')
})

const nestProgram = readSnippet('nestjs-job')

/** Returns the NestJS program for a server, by default a new one, on which its job is due. */
async function prepareNestProgram(server?: RedisServer): Promise<string> {
  const { url } = server ?? (await startServer())
  await makeReportDue(closeAfterTest(connect(url)))
  return useProductionClient(adaptNightlyJob(nestProgram), url)
}

test('NestJS: one replica runs the job, and another one retries it after a deploy', async () => {
  const report = `export async function makeReport({ attempt, signal }) {
      console.log('attempt', attempt)
      await new Promise((_, reject) => signal.addEventListener('abort', () => reject(signal.reason)))
    }`
  const replicas = startReplicas(await prepareNestProgram(), { 'report.js': report }, () => ({}))
  const findReplicas = (attempt: number): Program[] =>
    replicas.filter(({ stdout }) => stdout.includes(`attempt ${attempt}`))
  await until(() => findReplicas(1).length > 0, 'a run')
  const [first] = findReplicas(1)
  first!.kill('SIGTERM')
  const { stderr } = await first!.ended
  expect(stderr).toContain('HOLDFAST_JOB_FAILED')
  expect(stderr).not.toMatch(/^ +at /m)
  await until(() => findReplicas(2).length > 0, 'a run of another replica')
  expect([findReplicas(1).length, findReplicas(2).length]).toEqual([1, 1])
})

test('NestJS: the job is retried after it throws, and after it loses its lease', async () => {
  const server = await startServer()
  const report = `export async function makeReport({ attempt, signal }) {
      console.log('attempt', attempt)
      if (attempt === 1) throw new Error('the report failed')
      if (attempt === 2) await new Promise((done) => signal.addEventListener('abort', done))
    }`
  const replica = useEsModules(new Host('one'))
    .writeFile('report.js', report)
    .runExample(await prepareNestProgram(server))
  await replica.waitForStdout('attempt 2')
  const { admin } = closeAfterTest(connect(server.url))
  const { holders } = (await admin.inspect('report'))!
  expect(holders[0]!.owner.maxHoldMs, 'the limit for a run that hangs').toBeTypeOf('number')
  expect(await admin.forceRelease('report', holders[0]!.fencingToken)).toBe(true)
  await replica.waitForStdout('attempt 3')
})

test('NestJS: on SIGTERM, a job ends before a global module closes the database', async () => {
  const database = `
    class Database { onApplicationShutdown() { console.log('the database is closed') } }
    @Global() @Module({ providers: [Database], exports: [Database] }) class DatabaseModule {}
    @Module({ imports: [DatabaseModule, LocksModule`
  const code = (await prepareNestProgram()).replace('@Module({ imports: [LocksModule', database)
  expect(code).toContain('class DatabaseModule')
  const work = `export async function makeReport({ signal }) {
      console.log('begins')
      await new Promise((done) => signal.addEventListener('abort', () => setTimeout(done, 500)))
      console.log('is saved')
    }`
  const replica = useEsModules(new Host('one')).writeFile('report.js', work).runExample(code)
  await replica.waitForStdout('begins')
  replica.kill('SIGTERM')
  expect((await replica.ended).stdout.match(/begins|is saved|the database is closed/g)).toEqual([
    'begins',
    'is saved',
    'the database is closed',
  ])
})

const honoProgram = readSnippet('hono-middleware')

test('Hono: a client that disconnects leaves the queue, and its work never runs', async () => {
  const { url } = await startServer()
  const locks = closeAfterTest(connect(url))
  const holder = await locks.acquire('order:7', { ttl: '5m' })
  const code = honoProgram
    .replace(RECIPE_SERVER, url)
    .replace("'10s'", "'10m'")
    .replace('await next()', "await next(); console.log('status', c.res.status)")
  const port = await freePort()
  const program = useEsModules(new Host('one'))
    .writeFile('pay.js', 'let count = 0; export const pay = async () => ({ count: ++count })')
    .runExample(code, { PORT: String(port) })
  const route = `http://127.0.0.1:${port}/orders/7/pay`
  await until(() => fetch(route).then(Boolean, () => false), 'the web server')
  const countWaiters = async () => (await locks.admin.inspect('order:7'))!.waiterCount

  const client = new AbortController()
  const abandoned = fetch(route, { method: 'POST', signal: client.signal }).catch(() => 'left')
  await until(async () => (await countWaiters()) === 1, 'a waiter')
  client.abort()
  expect(await abandoned).toBe('left')
  await program.waitForStdout('status 499')
  await until(async () => (await countWaiters()) === 0, 'an empty queue')

  await holder.release()
  expect(await (await fetch(route, { method: 'POST' })).json()).toEqual({ count: 1 })
  expect(program.stderr).toBe('')
})

/** Calls the handler of a route, as Next.js does. */
const ROUTER = `
  import { createServer } from 'node:http'
  createServer(async ({ url }, response) => {
    const id = url.split('/')[2]
    if (!id) return response.writeHead(404).end()
    const answer = await POST(new Request('http://here/'), { params: Promise.resolve({ id }) })
    response.writeHead(answer.status).end(await answer.text())
  }).listen(Number(process.env.PORT))`

test.each([
  ['Express', readSnippet('express-route')],
  ['Fastify', readSnippet('fastify-route')],
  ['Hono', honoProgram.replace("'10s'", '0')],
  ['Next.js', readSnippet('nextjs-route') + ROUTER],
])('%s: one request at a time for each order', async (_, code) => {
  const server = await startServer()
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-go-'))
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }))
  const finishFile = join(folder, 'go')
  const pay = `import { existsSync } from 'node:fs'
    export async function pay() {
      console.log('pays')
      while (!existsSync(${JSON.stringify(finishFile)})) await new Promise((done) => setTimeout(done, 20))
      return { paid: true }
    }`
  const ports = await Promise.all([freePort(), freePort(), freePort()])
  const files = { 'pay.js': pay }
  const replicas = startReplicas(code.replace(RECIPE_SERVER, server.url), files, (index) => ({
    PORT: String(ports[index]),
  }))
  const postPayment = (index: number, order: number, signal?: AbortSignal): Promise<Response> =>
    fetch(`http://127.0.0.1:${ports[index]}/orders/${order}/pay`, {
      method: 'POST',
      ...(signal ? { signal } : {}),
    })
  for (const port of ports)
    await until(() => fetch(`http://127.0.0.1:${port}/`).then(Boolean, () => false), 'a web server')

  const first = postPayment(0, 7)
  await replicas[0]!.waitForStdout('pays')
  const refused = await postPayment(1, 7)
  expect(refused.status).toBe(409)
  expect(await refused.text()).not.toContain('pid')
  // The client disconnects, and the handler still works. So no other request may enter.
  const disconnect = new AbortController()
  const abandoned = postPayment(2, 8, disconnect.signal).catch(() => 'left')
  await replicas[2]!.waitForStdout('pays')
  disconnect.abort()
  expect(await abandoned).toBe('left')
  expect((await postPayment(1, 8)).status).toBe(409)
  writeFileSync(finishFile, '')
  expect(await (await first).json()).toEqual({ paid: true })
  await until(async () => (await postPayment(1, 7)).ok, 'the next request')
  await until(async () => (await postPayment(1, 8)).ok, 'the request after the one that was left')
  await server.kill()
  expect((await postPayment(1, 7)).status).toBe(503)
  expect(replicas[1]!.isRunning).toBe(true)
})

test('one conversation has one response at a time, until its stream has ended or the client has disconnected', async () => {
  const server = await startServer()
  const agent = `export const answer = async () => new Blob(['hello']).stream()`
  const driver = `
    const ask = () => POST(new Request('http://here/', { headers: { 'x-chat': '7' } }))
    const first = await ask()
    console.log((await ask()).status)
    console.log(await first.text())
    const next = async () => ask().then((response) => response.ok ? response : new Promise((done) => setTimeout(done, 20)).then(next))
    await (await next()).body.cancel()
    console.log(await (await next()).text())
    process.exit()`
  const code = readSnippet('streaming-response').replace(RECIPE_SERVER, server.url) + driver
  const { stdout, stderr } = await useEsModules(new Host('one'))
    .writeFile('agent.js', agent)
    .runExample(code).ended
  expect([stdout, stderr]).toEqual(['409\nhello\nhello\n', ''])
})

const generatorRecipe = readSnippet('locked-generator')

test.for([
  ['finishes', "'5m'", 'await Array.fromAsync(first)', 'done'],
  ['leaves its loop', "'5m'", 'for await (const _ of first) break', 'done'],
  ['disappears', "(isFirst ? '3s' : '5m')", '', 'max-hold'],
] as const)(
  'a generator holds its lock, and frees it if its consumer %s',
  async ([, maxHold, consume, end]) => {
    const server = await startServer()
    const words = `export async function* generateWords() { yield* ['a', 'b', 'c'] }`
    const driver = `
      export let isFirst = true
      const first = reply('7')
      await first.next()
      isFirst = false
      console.log((await locks.admin.inspect('chat:7'))?.holders.length)
      const second = Array.fromAsync(reply('7'))
      ${consume}
      console.log((await second).join(''))
      console.log(await first.next().then(() => 'done', ({ reason }) => reason))
      await locks.close()`
    const code = generatorRecipe.replace(RECIPE_SERVER, server.url).replace("'5m'", maxHold)
    const { stdout } = await useEsModules(new Host('one'))
      .writeFile('words.js', words)
      .runExample(code + driver).ended
    expect(stdout).toBe(`1\nabc\n${end}\n`)
  },
)
