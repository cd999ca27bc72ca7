/**
 * Type-checks every snippet of the documents, and runs it as a program of its own, with the built
 * package.
 */

import { type ChildProcessWithoutNullStreams, execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { globSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, delimiter, dirname, join, resolve } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { Redis } from 'ioredis'
import pg from 'pg'
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest'
import { connect } from '../../src/index.ts'
import {
  type CodeBlock,
  findSnippet,
  pages,
  readCodeBlocks,
  readPage,
  readSnippet,
  RECIPE_SERVER,
} from '../../tools/docs/pages.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { PACKAGES } from '../harness/helpers/host.ts'
import { startUpstashProxy, type UpstashProxy } from '../harness/proxies/upstash-proxy.ts'
import { DatabaseServer, MONGODB, MARIADB, POSTGRES } from '../harness/servers/database.ts'
import { type Dynalite, isDynaliteMissing, startDynalite } from '../harness/servers/dynalite.ts'
import { Etcd } from '../harness/servers/etcd.ts'
import { startMariadb } from '../harness/servers/mariadb.ts'
import { RedisServer } from '../harness/servers/redis.ts'

/** Variables and functions that snippets use without declaring them. */
const HIDDEN_DECLARATIONS: Record<string, string> = {
  connect: `import { connect } from 'holdfast'`,
  locks: `const locks = connect()`,
  request: `const request = { signal: new AbortController().signal }`,
  signal: `const stop = new AbortController(); setTimeout(() => stop.abort(), 300); const { signal } = stop`,
  count: `const count = (options: { signal: AbortSignal }): Promise<number> => new Promise((done) => setTimeout(done, 10, Number(options.signal.aborted)))`,
  download: `const download = async (_signal?: unknown): Promise<string> => 'the prices'`,
  save: `const save = async (_what: unknown, _how?: { fencingToken?: bigint; fencingTokens?: bigint[]; signal?: AbortSignal }): Promise<void> => new Promise((done) => setTimeout(done, 1))`,
  writeReport: `const writeReport = async (_at: Date, _how: { signal: AbortSignal }): Promise<void> => {}`,
  bill: `const bill = async (_id: string, _run: { scheduledAt: Date }): Promise<void> => {}`,
  lead: `const lead = async (term: { signal: AbortSignal }): Promise<void> => { if (!term.signal.aborted) await new Promise((done) => setTimeout(done, 200)) }`,
}

/** Selects blocks by ID, and throws if an ID is gone, so that no block loses its exception. */
function hasId(...ids: string[]): (block: CodeBlock) => boolean {
  for (const id of ids) findSnippet(id)
  return ({ id }) => id !== undefined && ids.includes(id)
}

/** Prisma needs a generated client, so test/fencing/orms.proc.test.ts compiles and runs these. */
const needsPrisma = hasId('prisma-7-guard', 'prisma-8-guard')
const hasOwnTest = hasId(
  // The test of the two terminals, below.
  'tutorial-program',
  'tutorial-holder',
  'tutorial-waiter',
  // The tests of the installation.
  'readme-install',
  'tutorial-install',
)
/** This would run the tests again. */
const mustNotRun = hasId('readme-demo-and-tests')
const PUBLISHING_COMMAND = /\b(?:gh |git push|npm publish)/

const blocks = [...pages, 'llms.txt'].flatMap(readCodeBlocks).filter((block) => !needsPrisma(block))
const getBlocks = (language: string): CodeBlock[] =>
  blocks.filter((block) => block.language === language)
/** Snippets that run by themselves. Recipes for several machines run in test/docs/recipes. */
const getRunnableBlocks = (language: string): CodeBlock[] =>
  getBlocks(language).filter(
    (block) => !block.isMultiHost && !hasOwnTest(block) && !mustNotRun(block),
  )
const jsBlocks = getRunnableBlocks('js')
const toTestCase = (block: CodeBlock): [string, CodeBlock] => [`${block.page}:${block.line}`, block]
const examples = globSync('examples/*.ts').map((path) => basename(path))

/** The folder of a user who has installed the package. Snippets are compiled and run there. */
let home: string
let compilerOutput: string
let runCount = 0
let redis: RedisServer
let upstash: UpstashProxy
let etcd: Etcd
const hasPostgres = !DatabaseServer.isMissing(POSTGRES)
let postgres: DatabaseServer | undefined
const hasMariadb = !DatabaseServer.isMissing(MARIADB)
let mariadb: Awaited<ReturnType<typeof startMariadb>> | undefined
const hasMongo = !DatabaseServer.isMissing(MONGODB)
let mongo: DatabaseServer | undefined
let dynalite: Dynalite | undefined

beforeAll(async () => {
  redis = await RedisServer.start()
  upstash = await startUpstashProxy(redis.port)
  etcd = await Etcd.start()
  if (hasPostgres) postgres = await DatabaseServer.start(POSTGRES)
  if (hasMariadb) mariadb = await startMariadb()
  if (hasMongo) mongo = await DatabaseServer.start(MONGODB)
  if (!isDynaliteMissing()) dynalite = await startDynalite()
  home = mkdtempSync(join(tmpdir(), 'holdfast-docs-'))
  mkdirSync(join(home, 'node_modules/.bin'), { recursive: true })
  symlinkSync(resolve('.'), join(home, 'node_modules/holdfast'))
  for (const client of ['@electric-sql', '@kubernetes', '@mikro-orm', '@types', ...PACKAGES])
    symlinkSync(resolve('node_modules', client), join(home, 'node_modules', client))
  symlinkSync(resolve('bin/holdfast.cjs'), join(home, 'node_modules/.bin/holdfast'))
  writeFileSync(
    join(home, 'package.json'),
    JSON.stringify({ name: 'reader', private: true, type: 'module' }),
  )
  writeFileSync(join(home, 'report.ts'), 'export async function makeReport(): Promise<void> {}\n')
  const agent =
    'export const answer = async (_asked: Request, _signal: AbortSignal) => new Blob(["hi"]).stream()\n'
  writeFileSync(join(home, 'agent.ts'), agent)
  writeFileSync(
    join(home, 'words.ts'),
    'export declare const generateWords: (chat: string, signal: AbortSignal) => AsyncIterable<string>',
  )
  writeFileSync(
    join(home, 'model.ts'),
    'export const continueChat = async (chat: string, message: string) => chat + message\n',
  )
  writeFileSync(
    join(home, 'pay.ts'),
    'export const pay = async (_order: string, _lease?: object): Promise<object> => ({ paid: true })\n',
  )
  writeFileSync(
    join(home, 'payments.ts'),
    `export const authorize = async (_buyer: string): Promise<string> => 'payment'
    export const capture = async (_payment: string, _options: { idempotencyKey: string }): Promise<void> => {}`,
  )
  for (const block of [...getBlocks('ts'), ...jsBlocks])
    writeFileSync(join(home, `${getFileName(block)}.${block.language}`), toProgram(block))
  // Other snippets can import one that names its file in its first line.
  for (const { code } of getBlocks('ts')) {
    const file = /^\/\/ ([\w-]+\.m?ts)\n/.exec(code)?.[1]
    if (file) writeFileSync(join(home, file), code)
  }
  for (const example of examples)
    writeFileSync(join(home, example), withTestServers(readPage(join('examples', example))))
  const compilerOptions = {
    target: 'es2023',
    module: 'nodenext',
    strict: true,
    rewriteRelativeImportExtensions: true,
    skipLibCheck: true,
    experimentalDecorators: true,
    emitDecoratorMetadata: true,
    types: ['node'],
    typeRoots: [resolve('node_modules/@types')],
    lib: ['es2023', 'esnext.disposable'],
  }
  writeFileSync(join(home, 'tsconfig.json'), JSON.stringify({ compilerOptions, include: ['*.ts'] }))
  const compiler = await runProgram([resolve('node_modules/typescript/bin/tsc'), '-p', home], home)
  compilerOutput = compiler.stdout
})

afterAll(async () => {
  rmSync(home, { recursive: true, force: true })
  upstash.end()
  await Promise.all([redis, etcd].map((server) => server.end()))
  for (const server of [postgres, mariadb?.server, mongo, dynalite]) await server?.end()
})

test('every ts snippet and example has right types', () => {
  expect(getBlocks('ts').length).toBeGreaterThan(10)
  expect(compilerOutput).toBe('')
})

test.for([...getRunnableBlocks('ts'), ...jsBlocks].map(toTestCase))(
  '%s runs',
  async ([, block], { skip }) => {
    if (!hasPostgres && block.code.includes('postgres://'))
      return skip('PostgreSQL is not installed')
    if (!hasMariadb && block.code.includes('mysql://')) return skip('MariaDB is not installed')
    if (!hasMongo && block.code.includes('mongodb://')) return skip('MongoDB is not installed')
    if (!dynalite && block.code.includes('@aws-sdk/')) return skip('dynalite is not installed')
    expect(
      await runProgram([join(home, `${getFileName(block)}.js`)], createRunDirectory()),
    ).toMatchObject({
      code: 0,
      stderr: '',
    })
  },
)

test.for(getRunnableBlocks('sql').map(toTestCase))('%s runs', ([, block]) => {
  const database = closeAfterTest(new DatabaseSync(':memory:'))
  expect(() => database.exec(block.code)).not.toThrow()
})

test.for(getBlocks('pgsql').map(toTestCase))(
  '%s is enough for a lock',
  async ([, { code }], { skip }) => {
    if (!hasPostgres) return skip('PostgreSQL is not installed')
    const admin = closeAfterTest(
      new pg.Client({ connectionString: withTestServers('postgres://localhost') }),
    )
    await admin.connect()
    const [owner, app] = [
      connect(withTestServers('postgres://localhost')),
      connect(withTestServers('postgres://localhost').replace('test@', 'app@')),
    ]
    onTestFinished(async () => void (await Promise.all([owner.close(), app.close()])))
    // The first use creates the schema.
    await owner.run('x', () => {})
    await admin.query(`CREATE ROLE app LOGIN; ${code}`)
    const holder = await app.acquire('x')
    const waiter = app.acquire('x')
    await holder.renew()
    await holder.release()
    await (await waiter).release()
  },
)

test.for(getBlocks('redis').map(toTestCase))(
  '%s is enough for a lock and for an election',
  async ([, { code }]) => {
    const admin = new Redis(redis.port)
    onTestFinished(() => admin.disconnect())
    for (const line of code.split('\n'))
      await admin.call(...(line.split(' ') as [string, ...string[]]))
    const locks = closeAfterTest(connect(`redis://holdfast:secret@127.0.0.1:${redis.port}`))
    const holder = await locks.acquire('x')
    const waiter = locks.acquire('x', { label: 'second' })
    await holder.renew()
    await holder.release()
    await (await waiter).release()
    await locks.election('y').run(() => {})
  },
)

test.for(getRunnableBlocks('sh').map(toTestCase))('%s runs', async ([, { code }]) => {
  expect(code, 'add the ID of this block to mustNotRun').not.toMatch(PUBLISHING_COMMAND)
  const { stdout, code: exitCode } = await runShell(withTestServers(code), createRunDirectory())
  expect(exitCode).toBe(0)
  for (const [, text] of code.matchAll(/echo "([\w ]+)"/g)) expect(stdout).toContain(text)
})

test('the two terminals of the first steps: the second says who holds, and goes on when the first is killed', async () => {
  const cwd = createRunDirectory()
  // The reader has set no variable. The preload moves the default directory into `cwd`.
  const env = {
    HOLDFAST_URL: undefined,
    HOSTNAME: 'laptop',
    NODE_OPTIONS: `--require=${resolve('test/docs/recipes/helpers/simulate-host.cjs')}`,
  }
  const locks = closeAfterTest(connect(`file:${join(cwd, '.local/state/holdfast')}`))
  writeFileSync(join(cwd, 'work.mjs'), readSnippet('tutorial-program'))
  const holderProcess = startShell(readSnippet('tutorial-holder'), cwd, env)
  await until(async () => (await locks.admin.inspect('demo'))?.holders.length === 1)
  const waiterProcess = startShell(readSnippet('tutorial-waiter'), cwd, env)
  let stderr = ''
  waiterProcess.stderr.on('data', (text: Buffer) => (stderr += String(text)))
  await until(() => /holdfast: .*\n/.test(stderr))
  const holder = (await locks.admin.inspect('demo'))!.holders[0]!.owner.pid!
  expect(stderr).toMatch(
    new RegExp(`^holdfast: waiting for demo: 1st of 1, .*pid ${holder}.*lease \\d+s`, 'm'),
  )
  let stdout = ''
  waiterProcess.stdout.on('data', (text: Buffer) => (stdout += String(text)))
  process.kill(holder, 'SIGKILL')
  await once(waiterProcess, 'close')
  expect(stdout).toBe('my turn\n')
  if (holderProcess.exitCode === null && holderProcess.signalCode === null)
    await once(holderProcess, 'close')
})

test('guarded-write: the late holder is refused', async () => {
  const output = await runExample('guarded-write', createRunDirectory())
  expect(output).toMatch(
    /^the first holder reads 100\nrefused: fencing token \d+ is older than the last one\nthe balance is 70\n$/,
  )
})

test.each([
  ['guarded-redis', 'the third holder has saved 20\n'],
  ['guarded-http', 'without a fencing token: 428\n'],
])('%s: a stale holder can neither write nor read', async (name, lastLine) => {
  expect(await runExample(name, createRunDirectory())).toBe(
    'the first holder reads 100\nthe second holder leaves 70\nthe late write is refused\nthe late read is refused\n' +
      lastLine,
  )
})

function getFileName({ page, line }: CodeBlock): string {
  return `${page.replaceAll('/', '.')}.${line}`
}

/**
 * The program of a snippet. Hidden declarations stand before its first line, on the same line, so
 * line numbers stay right.
 */
function toProgram({ code }: CodeBlock): string {
  const text = code.replace(/(^|\s)\/\/.*$/gm, '')
  const isUsed = (name: string): boolean =>
    new RegExp(`(?<![.\\w'/-])${name}(?![\\w'-])(?!:)`).test(text)
  const isDeclared = (name: string): boolean =>
    new RegExp(`(?:const|let|import) (?:\\{[^}]*)?\\b${name}\\b`).test(text)
  const needed = Object.keys(HIDDEN_DECLARATIONS).filter(
    (name) => isUsed(name) && !isDeclared(name),
  )
  // The hidden `locks` needs `connect`.
  if (needed.includes('locks') && !isDeclared('connect')) needed.unshift('connect')
  // A program that runs until SIGTERM gets this signal.
  const sigtermTimer = code.includes('SIGTERM')
    ? `setTimeout(() => process.kill(process.pid, 'SIGTERM'), 300); `
    : ''
  return `${[...new Set(needed)].map((name) => HIDDEN_DECLARATIONS[name]).join('; ')}; export {}; ${sigtermTimer}${withTestServers(code)}\n`
}

/** Replaces the addresses of the reader's servers by those of the test servers. */
function withTestServers(code: string): string {
  return code
    .replace(RECIPE_SERVER, redis.url)
    .replace('new Redis()', `new Redis(${redis.port})`)
    .replace('redis://localhost', redis.url)
    .replace(
      /postgres:\/\/localhost(\/shop)?/,
      `postgres://test@127.0.0.1:${postgres?.port}/postgres`,
    )
    .replace(/mysql:\/\/(app:password@)?localhost\/(shop|locks)/, String(mariadb?.url))
    .replace('mongodb://localhost', `mongodb://127.0.0.1:${mongo?.port}`)
    .replaceAll('127.0.0.1:2379', new URL(etcd.endpoints[0]!).host)
}

/** A new folder, with a store that no process has used. */
function createRunDirectory(): string {
  const folder = join(home, `run-${(runCount += 1)}`)
  mkdirSync(folder)
  symlinkSync(join(home, 'node_modules'), join(folder, 'node_modules'))
  return folder
}

function getStoreUrl(cwd: string): string {
  return `file:${join(cwd, 'store')}`
}

function createEnv(cwd: string): NodeJS.ProcessEnv {
  const { NODE_OPTIONS: _, ...rest } = process.env
  const PATH = [dirname(process.execPath), process.env['PATH']].join(delimiter)
  const etcdctl = { ETCDCTL_API: '3', ETCDCTL_ENDPOINTS: etcd.endpoints.join() }
  return {
    ...rest,
    ...etcdctl,
    ...dynalite?.env,
    UPSTASH_REDIS_REST_URL: upstash.url,
    UPSTASH_REDIS_REST_TOKEN: upstash.token,
    PATH,
    HOME: cwd,
    NODE_NO_WARNINGS: '1',
    HOLDFAST_URL: getStoreUrl(cwd),
  }
}

interface ExitResult {
  readonly code: number | string
  readonly stdout: string
  readonly stderr: string
}

function runProgram(
  args: readonly string[],
  cwd: string,
  file: string = process.execPath,
): Promise<ExitResult> {
  // The conformance suite waits for real leases to expire.
  const options = { cwd, env: createEnv(cwd), timeout: 240_000 }
  return new Promise((resolve) => {
    execFile(file, args, options, (error, stdout, stderr) => {
      resolve({ code: error ? (error.code ?? error.signal ?? 'unknown') : 0, stdout, stderr })
    })
  })
}

async function runExample(name: string, cwd: string): Promise<string> {
  const { code, stdout, stderr } = await runProgram([join(home, `${name}.js`)], cwd)
  expect({ code, stderr }).toEqual({ code: 0, stderr: '' })
  return stdout
}

function runShell(code: string, cwd: string): Promise<ExitResult> {
  return runProgram(['-ec', code], cwd, '/bin/sh')
}

function startShell(
  code: string,
  cwd: string,
  env: NodeJS.ProcessEnv,
): ChildProcessWithoutNullStreams {
  const child = spawn('/bin/sh', ['-ec', code], { cwd, env: { ...createEnv(cwd), ...env } })
  onTestFinished(() => void child.kill('SIGKILL'))
  return child
}

async function until(condition: () => boolean | Promise<boolean>): Promise<void> {
  await expect.poll(condition, { interval: 10, timeout: 30_000 }).toBe(true)
}
