/** What a program does without any URL: it never locks in local files, unless it chose them. */

import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { Host } from '../harness/helpers/host.ts'
import { until } from '../harness/helpers/until.ts'

const ENVIRONMENTS: NodeJS.ProcessEnv[] = [
  {},
  { NODE_ENV: 'staging' },
  { NODE_ENV: 'production' },
  { KUBERNETES_SERVICE_HOST: '127.0.0.1' },
]
const TOKEN = `1.${'a'.repeat(22)}`
const CALLS = [
  "locks.run('a', () => {})",
  "locks.tryRun(['a', 'b'], () => {})",
  "locks.tryAcquire('detached', { detached: true, ttl: '1m' })",
  `locks.release('a', '${TOKEN}')`,
  "locks.mutex('a').run(() => {})",
  "locks.readWriteLock('a').readLock().run(() => {})",
  "locks.semaphore('a', 2).run(() => {})",
  "locks.election('a').run(() => {})",
  "locks.job('a', { cron: '@yearly' }, () => {}).run()",
  'locks.ping()',
  "locks.admin.inspect('a')",
  "locks.admin.inspectJob('a')",
  'Array.fromAsync(locks.admin.list())',
  'locks.admin.diagnose()',
]
const NO_URL = /HOLDFAST_URL is not set; set HOLDFAST_URL .* write file:/
const SUCCESS = { errors: [], stderr: '', hasLocalFiles: true }

interface Program {
  readonly calls?: readonly string[]
  readonly env?: NodeJS.ProcessEnv
  readonly entryPoint?: string
  readonly target?: string
  /** The value that HOLDFAST_URL gets after `connect()`, as from a .env file. */
  readonly lateUrl?: string
}

/** Runs each call, and returns their errors. */
async function run({ calls = CALLS, env, entryPoint = 'holdfast', target = '', lateUrl }: Program) {
  const host = new Host('one')
  const report = '.catch((error) => console.log(error.code, error.message))'
  host.writeFile(
    'program.mjs',
    `import { connect } from '${entryPoint}'
    const locks = connect(${target})
    ${lateUrl === undefined ? '' : `process.env.HOLDFAST_URL = '${lateUrl}'`}
    ${calls.map((call) => `await ${call}${report}`).join('\n')}
    await locks.close()`,
  )
  const { code, stdout, stderr } = await host.start([process.execPath, 'program.mjs'], env).ended
  expect(code).toBe(0)
  return {
    errors: stdout.split('\n').filter(Boolean),
    stderr,
    hasLocalFiles: existsSync(join(host.home, '.local')),
  }
}

function refusal(message: RegExp) {
  const error = new RegExp(`^INVALID_CONFIG .*${message.source}`)
  return { errors: CALLS.map(() => expect.stringMatching(error)), stderr: '', hasLocalFiles: false }
}

test.each(ENVIRONMENTS)('with %j, each operation fails, and says what to write', async (env) => {
  for (const target of ['', "{ prefix: 'shop:' }"])
    expect(await run({ env, target })).toEqual(refusal(NO_URL))
})

test.each(['', 'process.env.REDIS_URL', "''"])(
  'a build that loads connect(%s) prints nothing',
  async (target) => {
    const env = { NODE_ENV: 'production' }
    expect(await run({ calls: [], env, target })).toEqual({ ...SUCCESS, hasLocalFiles: false })
  },
)

test.each(ENVIRONMENTS)('with %j, a program that chooses files gets them', async (env) => {
  expect(await run({ env, target: "'file:'" })).toEqual(SUCCESS)
  expect(await run({ env: { ...env, HOLDFAST_URL: 'file:' } })).toEqual(SUCCESS)
  expect(await run({ env, entryPoint: 'holdfast/file' })).toEqual(SUCCESS)
})

test.each<Program>([
  { lateUrl: 'file:' },
  { lateUrl: 'file:', env: { HOLDFAST_URL: '' } },
  { lateUrl: 'file:', target: 'process.env.HOLDFAST_URL' },
  { lateUrl: 'memory:', entryPoint: 'holdfast/redis' },
  { lateUrl: 'file:./locks', entryPoint: 'holdfast/file' },
])('each operation names a HOLDFAST_URL that came after connect(): %j', async (program) => {
  expect(await run(program)).toEqual(refusal(/HOLDFAST_URL was set after connect\(\).*--env-file/))
})

test.each<Program>([
  { lateUrl: 'file:', entryPoint: 'holdfast/file' },
  { lateUrl: 'file:./locks', entryPoint: 'holdfast/file', target: "'file:'" },
])('a late HOLDFAST_URL that would change nothing is no error: %j', async (program) => {
  expect(await run(program)).toEqual(SUCCESS)
})

test.each([
  ['JOB_FAILED', "locks.job('a', { cron: '@yearly' }, () => console.log('ran')).start()"],
  [
    'CAMPAIGN_FAILED',
    "locks.election('a').campaign({ onStartedLeading: () => console.log('ran') })",
  ],
])('a task that no code awaits reports the missing URL as %s', async (code, statement) => {
  const host = new Host('one').writeFile(
    'program.mjs',
    `import { connect } from 'holdfast'
    const locks = connect()
    ${statement}`,
  )
  const program = host.start([process.execPath, 'program.mjs'])
  await until(() => NO_URL.test(program.stderr), 'the advice')
  expect(program.stderr).toContain(`[HOLDFAST_${code}]`)
  expect(program.stdout).toBe('')
})
