/** What `connect()` does without any URL. Each case is a process, because it warns once. */
import { describe, expect, test } from 'vitest'
import { Host } from '../harness/helpers/host.ts'

const PRODUCTION = { NODE_ENV: 'production' }
const POD = { KUBERNETES_SERVICE_HOST: '10.0.0.1' }

const LOCKS = [
  "locks.run('a', () => {})",
  "locks.tryRun(['a', 'b'], () => {})",
  "locks.tryAcquire('detached', { detached: true, ttl: '1m' })",
  `locks.release('a', '1.${'a'.repeat(22)}')`,
  "locks.mutex('a').run(() => {})",
  "locks.readWriteLock('a').readLock().run(() => {})",
  "locks.semaphore('a', 2).run(() => {})",
]
const TASKS = [
  "locks.election('a').run(() => {})",
  "locks.job('a', { cron: '@yearly' }, () => {}).run()",
]

interface Program {
  readonly calls: readonly string[]
  readonly env: NodeJS.ProcessEnv
  readonly entryPoint?: string
  readonly target?: string
}

/** Returns the errors of the calls, and the codes of the warnings. */
async function run({ calls, env, entryPoint = 'holdfast', target = '' }: Program) {
  const host = new Host('one')
  const report = '.catch((error) => console.log(error.code, error.message))'
  host.writeFile(
    'program.mjs',
    `import { connect } from '${entryPoint}'
    const locks = connect(${target})
    ${calls.map((call) => `await ${call}${report}`).join('\n')}
    await locks.close()`,
  )
  const { code, stdout, stderr } = await host.start([process.execPath, 'program.mjs'], env).ended
  expect(code).toBe(0)
  return {
    errors: stdout.split('\n').filter(Boolean),
    warnings: stderr.match(/(?<=\[HOLDFAST_)\w+/g) ?? [],
  }
}

describe.each([PRODUCTION, { ...PRODUCTION, ...POD }])('with %j', (env) => {
  test.each(['', "{ prefix: 'shop:' }"])(
    'connect(%s) fails each operation, and says what to write',
    async (target) => {
      const calls = [...LOCKS, ...TASKS, 'locks.ping()', "locks.admin.inspect('a')"]
      const error = /^INVALID_CONFIG .*NODE_ENV=production.*Set HOLDFAST_URL.*connect\('file:'\)/
      expect(await run({ calls, env, target })).toEqual({
        errors: calls.map(() => expect.stringMatching(error)),
        warnings: ['NO_URL'],
      })
    },
  )
})

test.each([...LOCKS, ...TASKS])('in a pod, %s works, and warns once', async (call) => {
  expect(await run({ calls: [call, call], env: POD })).toEqual({
    errors: [],
    warnings: ['LOCAL_BACKEND'],
  })
})

test.each<[string, Program]>([
  ['a local tool', { calls: LOCKS, env: {} }],
  ['a client that a pod does not use', { calls: [], env: POD }],
  ...[PRODUCTION, POD].flatMap((env): [string, Program][] => [
    [`file: with ${JSON.stringify(env)}`, { calls: [...LOCKS, ...TASKS], env, target: "'file:'" }],
    [
      `HOLDFAST_URL=file: with ${JSON.stringify(env)}`,
      { calls: [...LOCKS, ...TASKS], env: { ...env, HOLDFAST_URL: 'file:' } },
    ],
    [
      `holdfast/file with ${JSON.stringify(env)}`,
      { calls: LOCKS, env, entryPoint: 'holdfast/file' },
    ],
  ]),
])('%s gets neither an error nor a warning', async (_, program) => {
  expect(await run(program)).toEqual({ errors: [], warnings: [] })
})
