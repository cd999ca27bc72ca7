/**
 * Runs each line for a scheduler or a framework in three processes that share a server, with the
 * real packages and the code of the pages.
 */
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { stripTypeScriptTypes } from 'node:module'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, onTestFinished, test } from 'vitest'
import { until } from '../cli/helpers/until.ts'
import { RECIPE_SERVER, readCodeBlocks, readPage } from '../../tools/docs/pages.ts'
import { closeAfterTest } from '../helpers/cleanup.ts'
import { freePort } from '../../harness/servers/free-port.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import type { Program } from './helpers/host.ts'
import { Host, createThreeHosts } from './helpers/host.ts'
import { NIGHTLY_JOB_RECIPES } from './helpers/schedulers.ts'
import { NOON_TIME_ZONE } from '../helpers/jobs.ts'

const blocks = readCodeBlocks('docs/frameworks.md').filter(({ isMultiHost }) => isMultiHost)
const tested = new Set<string>()

/** The program of the page that contains this text. */
function findProgram(text: string): string {
  const { code } = blocks.find((block) => block.code.includes(text))!
  tested.add(code)
  return code
}

async function startServer(): Promise<RedisServer> {
  return closeAfterTest(await RedisServer.start())
}

/**
 * The same program with a schedule that fires each second, and with a short lease, so that the
 * death of a process is noticed soon.
 */
function withFastSchedule(code: string, url: string): string {
  return code
    .replace('*/10 3-5 * * *', '* * * * * *')
    .replace('Europe/Berlin', NOON_TIME_ZONE)
    .replace(new RegExp(`'${RECIPE_SERVER}'(?:, \\{(.*?)\\})?`), `'${url}', { ttl: '10s',$1 }`)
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

const nestProgram = findProgram('@nestjs/schedule')

/** A job that fails once in each replica, and then only ends when it is told to. */
const REPORT_MODULE = `let isBroken = true
  export async function makeReport({ signal }) {
    if (isBroken) {
      isBroken = false
      throw new Error('no paper')
    }
    console.log('begins')
    await new Promise((_, reject) => signal.addEventListener('abort', () => reject(signal.reason)))
  }`

test.each(Object.entries(NIGHTLY_JOB_RECIPES))(
  '%s: a job that fails is reported, and runs again; so does one that is killed or deployed away; without the server, all go on',
  async (_, code) => {
    const server = await startServer()
    const replicas = startReplicas(
      `${withFastSchedule(code, server.url)}\nconsole.log('up')`,
      { 'report.js': REPORT_MODULE, 'report.mjs': REPORT_MODULE },
      () => ({}),
    )
    for (const replica of replicas) await replica.waitForStdout('up')
    const getWorkingReplicas = (): Program[] =>
      replicas.filter(({ isRunning, stdout }) => isRunning && stdout.includes('begins'))
    await until(() => getWorkingReplicas().length > 0, 'a run')
    const [first] = getWorkingReplicas()
    // Meanwhile the schedulers of the other processes fire some more times.
    await sleep(3000)
    expect(getWorkingReplicas()).toEqual([first])
    expect(replicas.map(({ isRunning }) => isRunning)).toEqual([true, true, true])
    expect(first!.stderr).toContain('Error: no paper')
    // On a busy machine, a scheduler may warn that it fires late.
    expect(replicas.map(({ stderr }) => stderr.match(/HOLDFAST\w*|[A-Z]\w*Error/g))).toEqual([
      null,
      null,
      null,
    ])
    first!.kill('SIGKILL')
    await first!.ended
    await until(() => getWorkingReplicas().length > 0, 'a run of another replica')
    const [second] = getWorkingReplicas()
    const stack = /^ +at /gm
    const failures = second!.stderr.match(stack)
    second!.kill('SIGTERM')
    await second!.ended
    expect(second!.stderr).toContain('HOLDFAST_JOB_INTERRUPTED')
    expect(second!.stderr.match(stack)).toEqual(failures)
    const third = replicas.find((replica) => replica !== first && replica !== second)!
    await third.waitForStdout('begins')
    await server.kill()
    await until(() => third.stderr.includes('HOLDFAST_JOB_SKIPPED'), 'a warning')
    expect(third.isRunning).toBe(true)
  },
)

test('NestJS: on SIGTERM, a job ends before a global module closes the database', async () => {
  const server = await startServer()
  const database = `
    class Database { onApplicationShutdown() { console.log('the database is closed') } }
    @Global() @Module({ providers: [Database], exports: [Database] }) class DatabaseModule {}
    @Module({ imports: [DatabaseModule, LocksModule,`
  const code = withFastSchedule(nestProgram, server.url).replace(
    '@Module({ imports: [LocksModule,',
    database,
  )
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
  ['Express', findProgram("from 'express'")],
  ['Fastify', findProgram("from 'fastify'")],
  ['Next.js', findProgram('Response.json') + ROUTER],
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
  const httpStatus = stripTypeScriptTypes(readPage('examples/orders-api/http-status.ts'))
  const files = { 'pay.js': pay, 'http-status.js': httpStatus }
  const replicas = startReplicas(withFastSchedule(code, server.url), files, (index) => ({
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
    console.log(await ask().catch(({ code }) => code))
    console.log(await first.text())
    const next = async () => ask().catch(() => new Promise((done) => setTimeout(done, 20)).then(next))
    await (await next()).body.cancel()
    console.log(await (await next()).text())
    process.exit()`
  const code = findProgram('./agent.js').replace(RECIPE_SERVER, server.url) + driver
  const { stdout, stderr } = await useEsModules(new Host('one'))
    .writeFile('agent.js', agent)
    .runExample(code).ended
  expect([stdout, stderr]).toEqual(['LOCK_HELD\nhello\nhello\n', ''])
})

test('every program of the page has a test above', () => {
  expect(
    blocks.filter(({ code }) => !tested.has(code)).map(({ page, line }) => `${page}:${line}`),
  ).toEqual([])
})
