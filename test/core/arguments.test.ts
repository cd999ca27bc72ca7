import { existsSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { runInNewContext } from 'node:vm'
import { afterEach, expect, test, vi } from 'vitest'
import { file } from '../../src/backends/file/index.ts'
import * as light from '../../src/entry-points/file.ts'
import * as store from '../../src/entry-points/store.ts'
import * as guards from '../../src/fencing/index.ts'
import { connect, type Locks } from '../../src/index.ts'
import * as holdfast from '../../src/index.ts'
import * as otel from '../../src/telemetry/otel.ts'
import * as prometheus from '../../src/telemetry/prometheus.ts'
import * as testing from '../../src/testing/index.ts'
import * as ui from '../../src/ui/index.ts'
import { createTempDirectory } from '../harness/helpers/workers.ts'
import { createWorld } from '../harness/helpers/world.ts'

type Call = (locks: Locks, name: never, options: never) => unknown

/** Every call that takes a name and options. */
const CALLS: [callName: string, call: Call][] = [
  ['acquire', (locks, name, options) => locks.acquire(name, options)],
  ['tryAcquire', (locks, name, options) => locks.tryAcquire(name, options)],
  ['run', (locks, name, options) => locks.run(name, options, () => {})],
  ['tryRun', (locks, name, options) => locks.tryRun(name, options, () => {})],
  ['acquire of several', (locks, name, options) => locks.acquire(['fine', name], options)],
  ['tryAcquire of several', (locks, name, options) => locks.tryAcquire(['fine', name], options)],
  ['mutex acquire', (locks, name, options) => locks.mutex(name).acquire(options)],
  ['mutex tryAcquire', (locks, name, options) => locks.mutex(name).tryAcquire(options)],
  ['mutex run', (locks, name, options) => locks.mutex(name).run(options, () => {})],
  ['mutex tryRun', (locks, name, options) => locks.mutex(name).tryRun(options, () => {})],
  ['mutex', (locks, name, options) => locks.mutex(name, options)],
  ['readWriteLock', (locks, name, options) => locks.readWriteLock(name, options)],
  ['semaphore', (locks, name, options) => locks.semaphore(name, 2, options)],
  ['read', (locks, name, options) => locks.readWriteLock(name).readLock().acquire(options)],
  ['write', (locks, name, options) => locks.readWriteLock(name).writeLock().tryAcquire(options)],
  ['semaphore acquire', (locks, name, options) => locks.semaphore(name, 2).acquire(options)],
  ['semaphore tryAcquire', (locks, name, options) => locks.semaphore(name, 2).tryAcquire(options)],
  ['semaphore run', (locks, name, options) => locks.semaphore(name, 2).run(options, () => {})],
  ['election acquire', (locks, name, options) => locks.election(name).acquire(options)],
  ['election tryAcquire', (locks, name, options) => locks.election(name).tryAcquire(options)],
  ['election run', (locks, name, options) => locks.election(name).run(options, () => {})],
  ['observe', (locks, name, options) => locks.election(name).observe(options).next()],
  ['campaign', (locks, name, options) => locks.election(name).campaign(options).done],
  ['job', (locks, name, options) => locks.job(name, options, () => {})],
  ['inspect', (locks, name, options) => locks.admin.inspect(name, options)],
  ['forceRelease', (locks, name, options) => locks.admin.forceRelease(name, 1n, options)],
]

const INVALID_NAMES: [description: string, name: unknown, message: string][] = [
  ['an empty name', '', 'a name is empty'],
  ['undefined', undefined, 'a name is undefined'],
  ['null', null, 'a name is null'],
  ['a number', 5, 'a name is 5'],
  ['an object', {}, 'a name is an object'],
  [
    'an object as text',
    'order:[object Object]',
    "[object Object], which is the same for all such objects; use the object's ID",
  ],
  ['a promise as text', '[object Promise]:order', 'contains [object Promise]'],
  ['a line end', 'a\nb', 'control character'],
  ['a NUL', 'a\0', 'control character'],
  ['a delete', 'a\x7f', 'control character'],
  ['a C1 control', 'a\x85', 'control character'],
  ['half of a surrogate pair', 'a\ud83d', 'surrogate'],
  ['the other half', '\udd12a', 'surrogate'],
]

/** A lookup also takes the full name of another client's lock, which includes its prefix. */
function listLongNames(callName: string): typeof INVALID_NAMES {
  const limit = /inspect|forceRelease/.test(callName) ? 1024 : 512
  return ['x'.repeat(limit + 1), '漢'.repeat(Math.floor(limit / 3) + 1)].map((name) => [
    `${name.length} characters`,
    name,
    `a name has ${Buffer.byteLength(name)} bytes; the limit is ${limit}`,
  ])
}

test.each(CALLS)('%s rejects an invalid name, with the reason', async (callName, call) => {
  const { locks } = createWorld()
  const options = callName === 'job' ? { cron: '@hourly' } : {}
  for (const [description, name, message] of [...INVALID_NAMES, ...listLongNames(callName)]) {
    const result = (async () => call(locks, name as never, options as never))()
    await expect(result, description).rejects.toThrow(message)
    await expect(result, description).rejects.toMatchObject({ code: 'INVALID_ARGUMENT' })
  }
})

test.each([
  'x',
  ' ',
  '🔒',
  'x'.repeat(512),
  '漢'.repeat(170),
  '../..',
  'a b:c/d*',
  'object:[7]',
  '[object store]',
])('%j is a valid name', async (name) => {
  const { locks } = createWorld()
  await expect(locks.run(name, (lease) => lease.name)).resolves.toBe(name)
})

test.each([
  [{ ttl: 0 }, 'ttl is 0; use a duration above 0'],
  [{ ttl: Infinity }, 'ttl is Infinity; the longest is a year'],
  [{ ttl: null }, 'ttl is null'],
  [{ ttl: 150 }, 'ttl is 150 ms, but must be at least 100 ms longer than its margin'],
  [{ ttl: '1s', margin: '950ms' }, 'use 1050 ms or more, or a smaller margin'],
  [{ margin: -1 }, 'margin is -1'],
  [{ wait: NaN }, 'wait is NaN'],
  [{ maxHold: 0 }, 'maxHold is 0'],
  [{ label: 5 }, 'label is 5; pass a string'],
  [{ label: 'x'.repeat(1001) }, 'label has 1001 characters; the limit is 1000'],
  [{ signal: {} }, 'signal is an object; pass an AbortSignal'],
  [{ timeout: 5 }, "unknown option 'timeout'; expected one of: ttl, margin"],
])('the options %j are rejected, with the reason', async (options, message) => {
  const { locks, calls } = createWorld()
  const result = locks.acquire('a', options as object)
  await expect(result).rejects.toThrow(message)
  await expect(result).rejects.toMatchObject({ code: 'INVALID_ARGUMENT' })
  expect(calls).toEqual([])
})

const INVALID_OPTIONS: [description: string, options: unknown, message: string][] = [
  ['null', null, 'options are null; pass an object'],
  ['a number', 5, 'options are 5; pass an object'],
  ['text', '10s', "options are '10s'; pass an object"],
  ['an array', [], 'options are an array; pass an object'],
  [
    'a signal',
    new AbortController().signal,
    'options are an AbortSignal; pass an object, such as { signal }',
  ],
  ['a promise', Promise.resolve({}), 'options are a promise; await it'],
  ['a promise of another realm', runInNewContext('Promise.resolve({})'), 'options are a promise'],
  ['a mistyped name', { tll: '5s' }, "unknown option 'tll'; "],
]

test.each(CALLS)(
  '%s rejects invalid options, with the reason, and sends no command',
  async (_, call) => {
    const { locks, calls } = createWorld()
    for (const [description, options, message] of INVALID_OPTIONS) {
      const result = (async () => call(locks, 'a' as never, options as never))()
      await expect(result, description).rejects.toThrow(message)
      await expect(result, description).rejects.toMatchObject({ code: 'INVALID_ARGUMENT' })
    }
    expect(calls).toEqual([])
  },
)

test.each<[string, (locks: Locks, options: never) => unknown]>([
  ['connect', (_, options) => connect('memory:', options)],
  ['ping', (locks, options) => locks.ping(options)],
  ['job.run', (locks, options) => locks.job('a', { cron: '@daily' }, () => {}).run(options)],
  ['job.start', (locks, options) => locks.job('a', { cron: '@daily' }, () => {}).start(options)],
  ['requestRelease', (locks, options) => locks.admin.requestRelease('a', options)],
  ['pauseJob', (locks, options) => locks.admin.pauseJob('a', options)],
  ['sqlGuard', (_, options) => guards.sqlGuard('postgres', options)],
  ['redisGuard', (_, options) => guards.redisGuard({} as never, options)],
  ['memoryBackend', (_, options) => testing.memoryBackend(options)],
])('%s rejects a signal or a promise in place of its options', async (_, call) => {
  const { locks, calls } = createWorld()
  const callWith = async (options: unknown) => call(locks, options as never)
  await expect(callWith(AbortSignal.abort())).rejects.toThrow('options are an AbortSignal')
  await expect(callWith(Promise.resolve({}))).rejects.toThrow('options are a promise')
  expect(calls).toEqual([])
})

test('a job has no signal option', () => {
  const options = { cron: '@hourly', signal: undefined } as const
  expect(() => createWorld().locks.job('a', options, () => {})).toThrow("unknown option 'signal'")
})

test('calls that return no promise throw synchronously', () => {
  const { locks } = createWorld()
  expect(() =>
    locks.election('a').campaign({ onStartedLeading() {}, ttl: 'soon' as '1s' }),
  ).toThrow("ttl is 'soon'")
  expect(() => locks.election('a').campaign({ onStartedLeading() {}, label: 5 as never })).toThrow(
    'label is 5; pass a string',
  )
  expect(() => locks.election('a').observe({ signal: 'x' as never })).toThrow(
    "signal is 'x'; pass an AbortSignal",
  )
  expect(() => locks.admin.list(null as never)).toThrow('prefix is null; pass a string')
})

test.each(['permits', 'constructor', '', null, 5])(
  'the queue kind %j is rejected',
  async (kind) => {
    const { locks, calls } = createWorld()
    for (const result of [
      locks.admin.inspect('a', { kind: kind as never }),
      locks.admin.forceRelease('a', 1n, { kind: kind as never }),
    ]) {
      await expect(result).rejects.toThrow(
        /^unknown kind .*; expected one of: lock, semaphore, election$/,
      )
      await expect(result).rejects.toMatchObject({
        name: 'TypeError',
        code: 'INVALID_ARGUMENT',
      })
    }
    expect(calls).toEqual([])
  },
)

test.each([
  [0, 'limit is 0; pass an integer from 1'],
  [1.5, 'limit is 1.5; pass an integer'],
  [46_341, 'limit is 46341; pass an integer from 1 to 46340'],
])('a semaphore with a limit of %j is rejected', (limit, message) => {
  expect(() => createWorld().locks.semaphore('a', limit)).toThrow(message)
})

test.each([
  [5, 'permits is 5; pass an integer from 1 to 4'],
  [0, 'permits is 0'],
])('a request for %j of four permits is rejected', async (permits, message) => {
  await expect(createWorld().locks.semaphore('a', 4).acquire({ permits })).rejects.toThrow(message)
})

const ENTRY_POINTS: Readonly<Record<string, Readonly<Record<string, unknown>>>> = {
  holdfast,
  file: light,
  guards,
  otel,
  prometheus,
  store,
  testing,
  ui,
}

/**
 * The functions that each entry point exports, except classes and those without options.
 */
const EXPORTED_FUNCTIONS = Object.entries(ENTRY_POINTS).flatMap(([entry, exports]) =>
  Object.entries(exports)
    .filter(
      ([name, value]) =>
        typeof value === 'function' &&
        /^(?!simulatedTime|isHoldfastError|httpStatus)[a-z]/.test(name),
    )
    .map(
      ([name, value]) => [`${entry}: ${name}`, value as (argument: unknown) => unknown] as const,
    ),
)

test.each(EXPORTED_FUNCTIONS)('%s(null) is rejected, with the reason', (_, exported) => {
  // A user's client is validated by the backend, which reports INVALID_CONFIG.
  const code = expect.stringMatching(/^(?:INVALID_ARGUMENT|INVALID_CONFIG)$/) as string
  expect(() => exported(null)).toThrow(expect.objectContaining({ code }))
})

test('functions, values and fencing tokens are validated', async () => {
  const { locks } = createWorld()
  const invalidArgument = { code: 'INVALID_ARGUMENT' }
  await expect(locks.run('a', {} as never)).rejects.toMatchObject(invalidArgument)
  await expect(locks.run('a', {}, undefined as never)).rejects.toThrow(
    'fn is undefined; pass a function',
  )
  expect(() => locks.job('a', { cron: '@hourly' }, 5 as never)).toThrow(
    expect.objectContaining(invalidArgument),
  )
  expect(() => locks.job('a', { cron: '' }, () => {})).toThrow("cron is ''")
  expect(() => locks.job('a', { cron: '0 0 30 2 *' }, () => {})).toThrow('it never occurs')
  expect(() => locks.job('a', {} as never, () => {})).toThrow('cron is undefined')
  await expect(locks.election('a').acquire({ label: 5 as never })).rejects.toThrow('label is 5')
  await expect(locks.admin.forceRelease('a', 5 as never)).rejects.toThrow(
    'fencingToken is 5; pass a bigint',
  )
  await expect(locks.acquire([])).rejects.toThrow('the list of names is empty')
  await expect(locks.acquire(['a', '', ''])).rejects.toThrow('name')
  await expect(locks.acquire({} as never)).rejects.toMatchObject(invalidArgument)
  const lease = await locks.acquire('a')
  expect(() => lease.on('lost', 5 as never)).toThrow('fn is 5; pass a function')
  await expect(lease.renew('soon' as '1s')).rejects.toThrow("ttl is 'soon'")
  await expect(lease.renew(0)).rejects.toThrow('ttl is 0')
  await expect(lease.renew(150)).rejects.toThrow('use 200 ms or more')
  expect(lease.state).toBe('held')
  await lease.release()
  expect(await locks.admin.inspect('a')).toBeUndefined()
})

afterEach(() => void vi.unstubAllEnvs())

test.each([
  [[{}], 'connect got an object'],
  // TypeORM 0.3 looks like a client of pg.
  [[{ query() {}, connect() {} }], 'With an ORM, pass its URL'],
  [['locks'], 'this is not a URL'],
  [['ftp://host'], 'unknown scheme ftp:; expected one of: memory:'],
  [['jdbc:postgresql://host/shop'], 'write postgresql://USER:PASSWORD@host/shop'],
  [['reddis://host'], 'unknown scheme reddis:; did you mean redis?'],
  [['constructor:x'], 'unknown scheme constructor:; expected one of: memory:, redis:'],
  [['memory:shared'], 'memory: takes nothing after the colon'],
  [['file://host/dir'], 'file: takes no host'],
  [['file:/dir?mode=1'], 'takes only ?shared'],
  [['file:///%zz'], 'write %25 for a percent sign'],
  [['file:$HOME/locks'], 'contains an unexpanded variable'],
  [['memory:', { tll: '5s' }], "unknown option 'tll'; did you mean ttl?"],
  [['memory:', null], 'options are null'],
  [['memory:', { prefix: 'a\n' }], 'prefix contains a control character'],
  [['memory:', { prefix: 'x'.repeat(513) }], 'prefix has 513 bytes'],
  [['memory:', { runtime: null }], 'runtime is null; pass a runtime from simulatedTime()'],
  [['memory:', { label: 5 }], 'label is 5'],
  [['memory:', { label: 'x'.repeat(1001) }], 'label has 1001 characters'],
  [['memory:', { ttl: 0 }], 'ttl is 0'],
  [['memory:', { replicas: 1 }], 'the option replicas is only for redis:'],
  [['postgres://h', { replicas: 1 }], 'the option replicas is only for redis:'],
  [['redis://h', { replicas: 1.5 }], 'replicas is 1.5; pass an integer from 0 to 99'],
  [['redis://h', { replicas: '1' }], "replicas is '1'"],
  [['memory:', { wait: NaN }], 'wait is NaN'],
])('connect(...%j) is rejected, with the reason', (args, message) => {
  const callConnect = () => connect(...(args as ['memory:']))
  expect(callConnect).toThrow(message)
  expect(callConnect).toThrow(
    expect.objectContaining({
      code: expect.stringMatching(/^(INVALID_ARGUMENT|INVALID_CONFIG)$/) as string,
    }),
  )
})

test.each(['"memory:"', "'memory:'", 'memory:\n', ' memory: ', 'MEMORY:'])(
  'connect(%j) means memory:',
  async (url) => {
    vi.stubEnv('HOLDFAST_URL', url)
    for (const locks of [connect(url), connect()]) {
      expect(locks.admin.backendKind).toBe('memory')
      await locks.close()
    }
  },
)

test.each([undefined, '', ' ', '""'])(
  'connect(%j) can be loaded by a build, but never locks anything',
  async (url) => {
    const locks = connect(url, { replicas: 1 })
    const calls = [
      locks.acquire('a'),
      locks.tryAcquire('a'),
      locks.job('a', { cron: '@hourly' }, () => {}).run(),
      locks.admin.inspect('a'),
    ]
    for (const call of calls) await expect(call).rejects.toMatchObject({ code: 'INVALID_CONFIG' })
    await locks.close()
  },
)

test('a HOLDFAST_URL that comes too late is named by the error', async () => {
  vi.stubEnv('HOLDFAST_URL', undefined)
  const locks = connect()
  await expect(locks.acquire('a')).rejects.toThrow('HOLDFAST_URL is not set')
  vi.stubEnv('HOLDFAST_URL', 'memory:')
  await expect(locks.acquire('a')).rejects.toThrow('HOLDFAST_URL was set after connect()')
  await locks.close()
})

test('an empty HOLDFAST_URL is rejected, and a non-empty one is used', async () => {
  vi.stubEnv('HOLDFAST_URL', '')
  await expect(connect().acquire('a')).rejects.toThrow("the URL is ''; set the variable")
  vi.stubEnv('HOLDFAST_URL', 'nowhere://x')
  expect(() => connect()).toThrow('unknown scheme nowhere:')
  vi.stubEnv('HOLDFAST_URL', 'memory:')
  const locks = connect()
  expect(locks.admin.backendKind).toBe('memory')
  await locks.close()
})

test('a leading ~ in a directory expands to $HOME, even without a shell', () => {
  vi.stubEnv('HOME', '/home/100% of #1?')
  expect([file({ directory: '~/locks' }).directory, file({ directory: '~' }).directory]).toEqual([
    '/home/100% of #1?/locks',
    '/home/100% of #1?',
  ])
  expect(file({ directory: 'a~/b' }).directory).toBe(join(process.cwd(), 'a~/b'))
  vi.stubEnv('HOME', '')
  expect(() => file({ directory: '~/locks' })).toThrow('use an absolute path')
})

test.each(['it is 100% #1?', '%41', 'a b?shared'])(
  'a file store works in a directory named %j',
  async (name) => {
    const directory = join(createTempDirectory(), name)
    for (const url of [`file:${directory}/locks`, pathToFileURL(`${directory}/locks`).href]) {
      const locks = connect(url)
      await locks.run('login', () => expect(existsSync(`${directory}/locks/log.1`)).toBe(true))
      await locks.close()
      rmSync(directory, { recursive: true })
    }
  },
)
