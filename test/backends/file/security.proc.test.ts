import { execFileSync } from 'node:child_process'
import {
  chmodSync,
  chownSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  type Stats,
  statSync,
  symlinkSync,
} from 'node:fs'
import { userInfo } from 'node:os'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { file } from '../../../src/backends/file/index.ts'
import { connect } from '../../../src/index.ts'
import { startWorker, startWorkers, createTempDirectory } from '../../harness/helpers/workers.ts'

const IS_ROOT = process.getuid?.() === 0

const IMPORT = `import { file } from '${new URL('../../../src/backends/file/index.ts', import.meta.url).href}'`
const NODE_ARGS = ['--no-warnings', '--input-type=module', '-e']

test('the directory of a user comes from the account, whatever the environment says', () => {
  const program = `${IMPORT}; console.log(file().directory)`
  const directoryIn = (env: NodeJS.ProcessEnv): string =>
    execFileSync(process.execPath, [...NODE_ARGS, program], {
      env,
      encoding: 'utf8',
      cwd: '/',
    }).trim()
  const expected = join(userInfo().homedir, '.local/state/holdfast')
  expect(directoryIn({})).toBe(expected)
  expect(
    directoryIn({
      HOME: '/nowhere',
      XDG_STATE_HOME: '/else',
      XDG_RUNTIME_DIR: '/run/x',
      TMPDIR: '/t',
    }),
  ).toBe(expected)
  expect(directoryIn({ ...process.env, HOME: '' })).toBe(expected)
})

test('a user without an account, as in some containers, must name a directory', ({ skip }) => {
  skip(!IS_ROOT, 'only root can become a user without an account')
  const printDirectory = (options: string): string => {
    const program = `${IMPORT}
      process.setuid(54321)
      try { console.log(file(${options}).directory) } catch ({ message }) { console.log(message) }`
    return execFileSync(process.execPath, [...NODE_ARGS, program], { encoding: 'utf8' }).trim()
  }
  expect(printDirectory(`{ directory: '/var/lib/app/locks' }`)).toBe('/var/lib/app/locks')
  expect(printDirectory('')).toMatch(/serverless .* use a server.* use an absolute path/)
})

test.each([
  [0o000, '', '700', '600'],
  [0o022, '', '700', '600'],
  [0o077, '', '700', '600'],
  [0o022, '?shared', '2770', '660'],
  [0o077, '?shared', '2770', '660'],
])(
  'whatever the umask is (%o), only its owner or the group may use a store (file:…%s)',
  async (umask, query, ...modes) => {
    const store = join(createTempDirectory(), 'store')
    const worker = await startWorker(`file:${store}${query}`)
    await worker.evaluate((_, umask) => void process.umask(umask), umask)
    await worker.evaluate((context) => context.acquire('a'))
    const entries = statRecursively(store)
    expect(entries.length).toBeGreaterThanOrEqual(5)
    for (const [path, stat] of entries) {
      // The mode of a fencing-token file matters little: only its name counts, and others delete it
      // but never write to it. Nor do they write to `.gitignore`.
      if (query !== '' && /fencing-token\.\d+$|\.gitignore$/.test(path)) continue
      expect(`${path} ${(stat.mode & 0o7777).toString(8)}`).toBe(
        `${path} ${modes[stat.isDirectory() ? 0 : 1]}`,
      )
    }
  },
)

test('two users of one group exclude each other in a shared store, and a dead one is succeeded at once', async ({
  skip,
}) => {
  skip(!IS_ROOT, 'only root can become two other users')
  const root = createTempDirectory()
  const group = 54_321
  chmodSync(root, 0o755)
  const store = join(root, 'store')
  mkdirSync(store)
  chownSync(store, 0, group)
  chmodSync(store, 0o2770)
  const workerArgs = [`file:${store}?shared`, { ttl: '10m' }] as const
  const [first, second, outsider] = await startWorkers(3, ...workerArgs)
  for (const [worker, uid, gid] of [
    [first!, 50_001, group],
    [second!, 50_002, group],
    [outsider!, 50_003, 50_003],
  ] as const)
    await worker.evaluate(
      (_, { uid, gid }) => {
        process.umask(0o077)
        process.setgroups!([])
        process.setgid!(gid)
        process.setuid!(uid)
      },
      { uid, gid },
    )
  await expect(outsider!.evaluate((context) => context.tryAcquire('a'))).rejects.toMatchObject({
    code: 'PERMISSION_DENIED',
  })
  await first!.evaluate((context) => context.acquire('a'))
  expect(await second!.evaluate((context) => context.tryAcquire('a'))).toBe(false)
  const granted = second!.evaluate((context) => context.acquire('a'))
  await first!.kill()
  await granted
  // Both users create segments.
  const third = await startWorker(...workerArgs)
  await second!.evaluate((context) => context.release('a'))
  await Promise.all(
    [second!, third].map((worker) =>
      worker.evaluate((context) => context.runCriticalSections({ name: 'b', count: 700 })),
    ),
  )
})

test('a directory that others may write to is refused, and the error says what to do', async () => {
  const root = createTempDirectory()
  for (const [mode, shared, advice] of [
    [0o770, false, /other users.*chmod go-w.*\?shared/],
    [0o702, false, /all users/],
    [0o777, true, /all users.*chmod g\+w,o-w/],
    [0o755, true, /private to its owner.*new directory/],
    [0o1777, false, /all users/],
  ] as const) {
    const directory = join(root, `${mode.toString(8)}-${shared}`)
    mkdirSync(directory)
    chmodSync(directory, mode)
    await expect(file({ directory, shared }).diagnose()).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: expect.stringMatching(advice),
    })
  }
})

test('a store whose socket directory others may write to is refused', async () => {
  const directory = createTempDirectory()
  mkdirSync(join(directory, 's'))
  chmodSync(join(directory, 's'), 0o777)
  await expect(file({ directory }).diagnose()).rejects.toMatchObject({ code: 'INVALID_CONFIG' })
})

test('a directory of another user is refused, and so is a link of another user', async ({
  skip,
}) => {
  skip(!IS_ROOT, 'only root can give a directory away')
  const root = createTempDirectory()
  chmodSync(root, 0o755)
  const foreign = join(root, 'foreign')
  mkdirSync(foreign, 0o700)
  chownSync(foreign, 50_001, 50_001)
  await expect(file({ directory: foreign }).diagnose()).rejects.toMatchObject({
    code: 'PERMISSION_DENIED',
    message: expect.stringContaining('another user (uid 50001)'),
  })
  const link = join(root, 'link')
  const ownDirectory = join(root, 'own')
  mkdirSync(ownDirectory, 0o700)
  symlinkSync(ownDirectory, link)
  await file({ directory: link }).diagnose()
  execFileSync('chown', ['-h', '50001', link])
  await expect(file({ directory: link }).diagnose()).rejects.toMatchObject({
    code: 'PERMISSION_DENIED',
  })
})

test('a hostile lock name is never used as a path', async () => {
  const root = createTempDirectory()
  const store = join(root, 'store')
  const locks = connect(`file:${store}`)
  const names = [
    '../../x',
    '/etc/passwd',
    '.',
    '..',
    'log.1',
    's/x',
    '$(touch x)',
    '%00',
    'a\\b',
    '__proto__',
    'ü'.repeat(256),
    '"},{"op":"seal"}]',
  ]
  const leases = await Promise.all(names.map((name) => locks.acquire(name)))
  const other = connect(`file:${store}`)
  for (const name of names) expect(await other.tryAcquire(name)).toBeUndefined()
  const listed: string[] = []
  for await (const { name } of other.admin.list()) listed.push(name)
  expect(listed.sort()).toEqual([...names].sort())
  for (const name of ['a\0b', 'a\nb', 'x'.repeat(513)])
    await expect(locks.acquire(name)).rejects.toMatchObject({ code: 'INVALID_ARGUMENT' })
  for (const lease of leases) expect(await lease.release()).toBe('released')
  await locks.close()
  await other.close()
  expect(readdirSync(root)).toEqual(['store'])
  expect(
    readdirSync(store).filter(
      (name) => !/^(\.gitignore|s|log\.\d+|fencing-token\.\d+)$/.test(name),
    ),
  ).toEqual([])
  expect(readdirSync(join(store, 's'))).toEqual([])
})

test('a store holds no command line and no environment', async () => {
  const store = join(createTempDirectory(), 'store')
  const env = { ...process.env, SECRET: 'correct-horse' }
  const worker = await startWorker(
    `file:${store}`,
    {},
    { env, nodeArgs: ['--title=battery-staple'] },
  )
  await worker.evaluate((context) => context.acquire('a'))
  const text = statRecursively(store)
    .filter(([, stat]) => stat.isFile())
    .map(([path]) => readFileSync(path, 'utf8'))
    .join('')
  expect(text).toContain(`\\"pid\\":${worker.pid}`)
  expect(text).not.toMatch(/correct-horse|battery-staple|worker\.ts/)
  expect(text).not.toContain(process.execPath)
})

function statRecursively(directory: string): [path: string, stat: Stats][] {
  const paths = readdirSync(directory, { recursive: true }).map((name) =>
    join(directory, String(name)),
  )
  return [directory, ...paths].map((path) => [path, statSync(path)])
}
