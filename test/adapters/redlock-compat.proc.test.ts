/**
 * The differential test of `holdfast/redlock-compat`: every scenario runs against the real redlock
 * 5 and against the built module, on a real Redis server. The observations must be equal, unless
 * `docs/migrating.md` lists the difference.
 */
import { spawn } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import type { RedisOptions } from 'ioredis'
import { Cluster, Redis } from 'ioredis'
import { createClient, createCluster } from 'redis'
import type { TestContext } from 'vitest'
import { afterAll, describe, expect, test, vi } from 'vitest'
import type * as Compat from '../../src/adapters/redlock-compat.ts'
import type { Locks } from '../../src/index.ts'
import { connect } from '../../src/index.ts'
import { freePort } from '../../harness/servers/free-port.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

const require = createRequire(import.meta.url)
const server = await RedisServer.start()
const locks = connect(server.url)
// Load the driver and connect before the concurrent scenarios compete for the CPU.
await locks.run('warm-up', { wait: '1m' }, () => {})
afterAll(async () => {
  await locks.close()
  await server.end()
})

const MINUTE = 60_000
const RETRY_FOREVER = { retryCount: -1, retryDelay: 10, retryJitter: 0 }
const PATHS = {
  redlock: require.resolve('redlock5'),
  compat: require.resolve('../../dist/adapters/redlock-compat.js'),
}
const builtLocksPrototype = (require('../../dist/index.js') as { Locks: typeof Locks }).Locks
  .prototype

/** One of the two implementations, with a key prefix that isolates one scenario. */
class Subject {
  readonly module: typeof Compat & { readonly default?: typeof Compat.Redlock }
  readonly Redlock: typeof Compat.Redlock
  readonly keyPrefix = `${randomUUID()}:`
  readonly #kind: keyof typeof PATHS
  readonly #context: TestContext

  constructor(kind: keyof typeof PATHS, context: TestContext) {
    this.#kind = kind
    this.#context = context
    this.module = require(PATHS[kind]) as Subject['module']
    this.Redlock = this.module.default ?? this.module.Redlock
  }

  createClient(options: Pick<RedisOptions, ClientOption> = {}): Redis {
    const client = new Redis({ port: server.port, keyPrefix: this.keyPrefix, ...options })
    // Some scenarios stop the server, and ioredis would print the connection errors.
    client.on('error', () => {})
    this.#context.onTestFinished(() => client.disconnect())
    return client
  }

  create(settings: Partial<Compat.Settings> = {}, client = this.createClient()): Compat.Redlock {
    return new this.Redlock([client], { retryCount: 0, ...settings })
  }

  async startServer(...args: string[]): Promise<RedisServer> {
    const ownServer = await RedisServer.start(...args)
    this.#context.onTestFinished(() => ownServer.end())
    return ownServer
  }

  /** Starts a cluster of one node, and returns its port. */
  async startCluster(): Promise<number> {
    const { port } = await this.startServer(
      ...['--cluster-enabled', 'yes', '--cluster-announce-ip', '127.0.0.1'],
      ...['--cluster-port', String(await freePort())],
    )
    const admin = this.createClient({ port })
    await admin.call('CLUSTER', 'ADDSLOTSRANGE', 0, 16_383)
    await waitUntil(async () => (await admin.cluster('INFO')).includes('cluster_state:ok'))
    return port
  }

  /** Whether another client can acquire `resource` in one attempt. */
  async isFree(resource: string, client = this.createClient()): Promise<boolean> {
    const attempt = this.create({}, client).acquire([resource], MINUTE)
    const lock = await attempt.catch(() => undefined)
    await lock?.release()
    return lock !== undefined
  }

  /** The TTL of a lock on the server, rounded up to multiples of ten minutes. */
  async getTtlMinutes(resource: string): Promise<number> {
    const ttlMs =
      this.#kind === 'redlock'
        ? await this.createClient().pttl(resource)
        : ((await locks.admin.inspect(this.keyPrefix + resource))?.holders[0]?.remainingMs ?? 0)
    return Math.ceil(Math.max(0, ttlMs) / (10 * MINUTE)) * 10
  }

  /** Removes a lock from the server, as an operator would. */
  async forceRelease(resource: string): Promise<unknown> {
    if (this.#kind === 'redlock') return this.createClient().del(resource)
    const name = this.keyPrefix + resource
    return locks.admin.forceRelease(
      name,
      (await locks.admin.inspect(name))!.holders[0]!.fencingToken,
    )
  }

  /**
   * Resolves to `'pending'` if `promise` does not settle. Only redlock is ever expected to stay
   * pending, so the other timeout can be long enough for a busy machine.
   */
  orPending<T>(promise: Promise<T>): Promise<T | 'pending'> {
    const timeoutMs = this.#kind === 'redlock' ? 2500 : 15_000
    return Promise.race([promise, sleep(timeoutMs, 'pending' as const, { ref: false })])
  }

  /** Runs `code` in a new process, in which `redlock`, `redis` and `Lock` are defined. */
  async runProcess(code: string): Promise<{ output: string; exit: unknown }> {
    const program = `
      const { default: Default, Redlock = Default, Lock } = require(${JSON.stringify(PATHS[this.#kind])})
      const { Redis } = require(${JSON.stringify(require.resolve('ioredis'))})
      const redis = new Redis(${JSON.stringify({ port: server.port, keyPrefix: this.keyPrefix })})
      const redlock = new Redlock([redis], { retryCount: 0 })
      const print = (value) => require('node:fs').writeSync(1, JSON.stringify(value))
      void (async () => { ${code} })()`
    const child = spawn(process.execPath, ['-e', program], { stdio: ['ignore', 'pipe', 'inherit'] })
    this.#context.onTestFinished(() => void child.kill('SIGKILL'))
    const [output, [exitCode, signal]] = await Promise.all([
      text(child.stdout),
      once(child, 'exit'),
    ])
    return { output, exit: signal ?? exitCode }
  }
}

type ClientOption =
  | 'db'
  | 'enableAutoPipelining'
  | 'keyPrefix'
  | 'lazyConnect'
  | 'maxRetriesPerRequest'
  | 'password'
  | 'port'
type Scenario = (subject: Subject) => unknown

const getOutcome = (promise: Promise<unknown>): Promise<string> =>
  promise.then(
    () => 'resolved',
    (error: Error) => error.name,
  )

const getError = (promise: Promise<unknown>): Promise<Compat.ExecutionError> =>
  promise.then(
    () => expect.unreachable('the call has resolved'),
    (error: Compat.ExecutionError) => error,
  )

function getThrownMessage(action: () => unknown): string | undefined {
  try {
    // Only a synchronous error counts.
    Promise.resolve(action()).catch(() => {})
    return undefined
  } catch (error) {
    return (error as Error).message
  }
}

/** Removes the cause, which only `redlock-compat` appends. */
const withoutCause = (message: unknown): string => String(message).replace(/ Cause: .+/s, '')

async function describeAttempts({ attempts }: Compat.ExecutionResult): Promise<unknown> {
  return (await Promise.all(attempts)).map(({ votesFor, votesAgainst, ...sizes }) => ({
    ...sizes,
    votesFor: votesFor.size,
    votesAgainst: [...votesAgainst.values()].map(withoutCause),
  }))
}

async function describeFailure(promise: Promise<unknown>): Promise<unknown> {
  const error = await getError(promise)
  return [error.name, withoutCause(error.message), await describeAttempts(error)]
}

const waitUntil = (condition: () => unknown): Promise<unknown> =>
  vi.waitUntil(condition, { timeout: 15_000, interval: 20 })

const waitForAttempt = (redlock: Compat.Redlock): Promise<unknown> =>
  new Promise((resolve) => redlock.once('error', resolve))

/** Checks that `expiration` is `offsetMs` after some instant during the call. */
async function hasExpiration(call: () => Promise<Compat.Lock>, offsetMs: number): Promise<boolean> {
  const calledAt = Date.now()
  const { expiration } = await call()
  return expiration >= calledAt + offsetMs && expiration <= Date.now() + offsetMs
}

/** With this threshold, `using` extends a lock of one minute about every 100 ms. */
const EXTEND_OFTEN = { automaticExtensionThreshold: MINUTE - 100, driftFactor: 0 }

/** Scenarios with equal observations. Their assertions also apply to both implementations. */
const EQUAL: Readonly<Record<string, Scenario>> = {
  async 'a lock excludes others until it is released'(subject) {
    const lock = await subject.create().acquire(['a'], 20 * MINUTE)
    expect([await subject.isFree('a'), await subject.isFree('b')]).toEqual([false, true])
    expect(await subject.getTtlMinutes('a')).toBe(20)
    const result = await lock.release()
    expect(await subject.isFree('a')).toBe(true)
    return [Object.keys(lock), lock.resources, lock.expiration, await describeAttempts(result)]
  },

  async 'one of many concurrent callers wins'(subject) {
    const instances = [subject.create(), subject.create(), subject.create()]
    for (const resources of [['a'], ['b', 'c', 'd']]) {
      const calls = Array.from({ length: 90 }, (_, index) =>
        instances[index % 3]!.acquire(index % 2 ? resources : resources.toReversed(), MINUTE),
      )
      const outcomes = await Promise.all(calls.map(getOutcome))
      expect(outcomes.filter((outcome) => outcome === 'resolved')).toHaveLength(1)
    }
  },

  async 'expiration deducts the drift'(subject) {
    const redlock = subject.create()
    const lock = await redlock.acquire(['c'], MINUTE)
    const drift = { driftFactor: 0.5 }
    expect([
      await hasExpiration(() => redlock.acquire(['a'], 1_000_000), 989_998),
      await hasExpiration(() => redlock.acquire(['b'], 1_000_000, drift), 499_998),
      await hasExpiration(() => redlock.extend(lock, 1_000_000, drift), 499_998),
    ]).toEqual([true, true, true])
  },

  async 'an expired lock cannot be extended or released, and leaves its successor alone'(subject) {
    const lock = await subject.create().acquire(['a'], 200, RETRY_FOREVER)
    await subject.create(RETRY_FOREVER).acquire(['a'], 20 * MINUTE)
    expect(Date.now()).toBeGreaterThanOrEqual(lock.expiration)
    const expired = await describeFailure(lock.extend(MINUTE))
    lock.expiration = Infinity
    const failures = [
      await describeFailure(lock.extend(60 * MINUTE)),
      await describeFailure(lock.release()),
    ]
    expect(await subject.getTtlMinutes('a')).toBe(20)
    return [expired, failures]
  },

  async 'invalid durations are rejected'(subject) {
    const redlock = subject.create()
    const lock = await redlock.acquire(['held'], MINUTE)
    const calls = [1.5, NaN, '5000', undefined, 0, -1].flatMap((duration) => [
      redlock.acquire(['a'], duration as number),
      redlock.using(['a'], duration as number, async () => {}),
      lock.extend(duration as number),
    ])
    return (await Promise.all(calls.map(getError))).map(({ message }) => withoutCause(message))
  },

  async 'extend returns a new lock and invalidates the old one'(subject) {
    const lock = await subject.create().acquire(['a', 'b'], MINUTE)
    const extended = await lock.extend(30 * MINUTE)
    expect([await subject.getTtlMinutes('a'), await subject.getTtlMinutes('b')]).toEqual([30, 30])
    return [
      extended === lock,
      extended.value === lock.value,
      lock.expiration,
      await describeAttempts(extended),
      await describeFailure(lock.extend(MINUTE)),
      await getOutcome(lock.release()),
      await describeFailure(extended.release()),
    ]
  },

  async 'a failed attempt holds none of its resources'(subject) {
    const held = await subject.create().acquire(['b'], MINUTE)
    const failure = await describeFailure(subject.create().acquire(['a', 'b', 'c'], MINUTE))
    const waiter = subject.create({ ...RETRY_FOREVER, retryDelay: 0 })
    const waiting = waiter.acquire(['a', 'b', 'c'], MINUTE)
    const client = subject.createClient()
    for (let round = 0; round < 30; round += 1) expect(await subject.isFree('a', client)).toBe(true)
    await held.release()
    await waiting
    return [failure, await subject.isFree('a'), await subject.isFree('c')]
  },

  async 'an attempt that loses a race for one resource frees the others'(subject) {
    const redlock = subject.create()
    const rival = subject.create()
    for (let round = 0; round < 20; round += 1) {
      const [a, b] = [`a${round}`, `b${round}`]
      const calls = [redlock.acquire([a, b], MINUTE), rival.acquire([b, `c${round}`], MINUTE)]
      const outcomes = await Promise.all(calls.map(getOutcome))
      expect(outcomes.toSorted()).toEqual(['ExecutionError', 'resolved'])
      expect(await subject.isFree(outcomes[0] === 'resolved' ? `c${round}` : a)).toBe(true)
    }
  },

  async 'a partly lost lock is not extended, and its rest is released'(subject) {
    const lock = await subject.create().acquire(['a', 'b'], 10 * MINUTE)
    await subject.forceRelease('b')
    return [
      await getOutcome(lock.extend(60 * MINUTE)),
      await subject.getTtlMinutes('a'),
      await describeFailure(lock.release()),
      await subject.isFree('a'),
    ]
  },

  async 'unusual resource lists work'(subject) {
    const many = Array.from({ length: 200 }, (_, index) => `seat:${index}`)
    for (const resources of [[], [7 as never], ['a,b', 'c:d', '{e} ü*'], many])
      await (await (await subject.create().acquire(resources, MINUTE)).extend(MINUTE)).release()
  },

  async 'each retry is recorded and emitted'(subject) {
    await subject.create().acquire(['a'], MINUTE)
    const redlock = subject.create({ retryCount: 3, retryDelay: 1, retryJitter: 0 })
    const events: unknown[] = []
    redlock.on('error', (error) => events.push(error instanceof subject.module.ResourceLockedError))
    const error = await getError(redlock.acquire(['a'], MINUTE))
    expect(error).toBeInstanceOf(subject.module.ExecutionError)
    expect(error).not.toBeInstanceOf(subject.module.ResourceLockedError)
    // Redlock emits one more event after the last attempt. See 'Error details'.
    const attemptEvents = events.slice(0, 4)
    const overridden = await describeFailure(redlock.acquire(['a'], MINUTE, { retryCount: 1 }))
    return [await describeAttempts(error), overridden, attemptEvents]
  },

  async 'a retry succeeds after the release'(subject) {
    const held = await subject.create().acquire(['a'], MINUTE)
    const redlock = subject.create(RETRY_FOREVER)
    const waiting = redlock.acquire(['a'], MINUTE)
    await waitForAttempt(redlock)
    await held.release()
    const attempts = (await describeAttempts(await waiting)) as unknown[]
    return [attempts.at(0), attempts.at(-1)]
  },

  'the instance exposes its clients and settings'(subject) {
    const client = subject.createClient()
    const settings = { retryDelay: 5, retryCount: '3', retryJitter: undefined, unknown: 1 }
    const redlock = new subject.Redlock(new Set([client]), settings as never)
    expect(() => new subject.Redlock([])).toThrow(/client/)
    return [redlock.settings, redlock.clients.has(client), redlock.clients.size]
  },

  async 'using returns the result or the error of the routine, and releases'(subject) {
    const redlock = subject.create()
    const result = await redlock.using(['a', 'b'], MINUTE, async (signal) => [
      signal.aborted,
      signal.error,
      await subject.isFree('b'),
      await describeFailure(redlock.using(['a'], MINUTE, async () => expect.unreachable())),
    ])
    const failure = new SyntaxError('from the routine')
    expect(await getError(redlock.using(['a'], MINUTE, () => Promise.reject(failure)))).toBe(
      failure,
    )
    const invalid = [
      redlock.using(['a'], 599, async () => {}),
      redlock.using(['a'], MINUTE, {}, undefined as never),
    ]
    const messages = (await Promise.all(invalid.map(getError))).map(({ message }) =>
      withoutCause(message),
    )
    return [result, messages, await subject.isFree('a'), await subject.isFree('b')]
  },

  async 'using holds the lock for longer than its duration'(subject) {
    const settings = { automaticExtensionThreshold: 3800 }
    await subject.create().using(['a'], 4000, settings, async (signal) => {
      await sleep(4500)
      expect([signal.aborted, await subject.isFree('a')]).toEqual([false, false])
    })
    expect(await subject.isFree('a')).toBe(true)
  },

  async 'using retries an extension after a server error'(subject) {
    const { port } = await subject.startServer()
    const admin = subject.createClient({ port })
    const redlock = subject.create(EXTEND_OFTEN, subject.createClient({ port }))
    const extend = vi.spyOn(redlock, 'extend')
    await redlock.using(['a'], MINUTE, async (signal) => {
      await admin.config('SET', 'min-replicas-to-write', '1')
      await waitForAttempt(redlock)
      await admin.config('SET', 'min-replicas-to-write', '0')
      extend.mockClear()
      await waitUntil(() => extend.mock.settledResults.some(({ type }) => type === 'fulfilled'))
      expect(signal.aborted).toBe(false)
    })
  },

  async 'using aborts the signal and rejects if the lock is lost'(subject) {
    let observed: unknown
    const settings = { automaticExtensionThreshold: 3900 }
    const using = subject.create().using(['a'], 4000, settings, async (signal) => {
      const aborted = once(signal, 'abort')
      await subject.forceRelease('a')
      await aborted
      observed = [signal.error?.name, (signal.reason as Error).name]
    })
    return [await describeFailure(using), observed]
  },

  async 'quit closes the client and keeps the locks'(subject) {
    const client = subject.createClient()
    const redlock = subject.create({}, client)
    await redlock.acquire(['a'], MINUTE)
    await redlock.quit()
    expect(await subject.isFree('a')).toBe(false)
    return [await getOutcome(client.ping()), await getOutcome(redlock.acquire(['b'], MINUTE))]
  },

  async 'a release that is in flight completes when the client quits'(subject) {
    for (const closedBy of ['redlock', 'client']) {
      const client = subject.createClient()
      const redlock = subject.create({}, client)
      // Redlock needs a second round trip the first time that it runs a script.
      await (await redlock.acquire(['a'], MINUTE)).release()
      const lock = await redlock.acquire(['a'], MINUTE)
      await Promise.all([lock.release(), closedBy === 'client' ? client.quit() : redlock.quit()])
      expect(await subject.isFree('a')).toBe(true)
    }
  },

  async 'an instance follows its client through a disconnect and a reconnect'(subject) {
    const client = subject.createClient()
    const redlock = subject.create({}, client)
    const lock = await redlock.acquire(['a'], MINUTE)
    await Promise.all([once(client, 'end'), client.quit()])
    const whileClosed = await getOutcome(redlock.acquire(['b'], MINUTE))
    await client.connect()
    await lock.release()
    return whileClosed
  },

  async 'neither instances nor closed clients leak connections'(subject) {
    const { port } = await subject.startServer()
    const admin = subject.createClient({ port })
    const countConnections = async () =>
      String(await admin.client('LIST'))
        .trim()
        .split('\n').length
    const client = subject.createClient({ port })
    for (let request = 0; request < 30; request += 1)
      await subject.create({}, client).using(['a'], MINUTE, async () => {})
    expect(await countConnections()).toBeLessThanOrEqual(4)
    client.disconnect()
    await waitUntil(async () => (await countConnections()) === 1)
  },

  async 'keyPrefix and db separate locks'(subject) {
    await subject.create().acquire(['shop:a'], MINUTE)
    const withPrefix = (suffix: string) =>
      subject.createClient({ keyPrefix: subject.keyPrefix + suffix })
    expect([
      await subject.isFree('shop:a', withPrefix('billing:')),
      await subject.isFree('a', withPrefix('shop:')),
      await subject.isFree('shop:a', subject.createClient({ db: 1 })),
      await subject.isFree('shop:a', subject.createClient({ lazyConnect: true })),
      await subject.isFree('b', subject.createClient({ lazyConnect: true })),
      await subject.isFree('b', subject.createClient({ enableAutoPipelining: true })),
    ]).toEqual([true, false, true, false, true, true])
  },

  async 'a cluster client applies its keyPrefix'(subject) {
    const port = await subject.startCluster()
    const outcomes = []
    for (const keyPrefix of ['{x}', '{y}', '{x}']) {
      const cluster = new Cluster([{ port }], { redisOptions: { keyPrefix } })
      const redlock = new subject.Redlock([cluster], { retryCount: 0 })
      outcomes.push(await getOutcome(redlock.acquire(['a', 'b'], MINUTE)))
      await redlock.quit()
    }
    expect(outcomes).toEqual(['resolved', 'resolved', 'ExecutionError'])
  },

  async 'a wrong password and an unreachable server are an ExecutionError'(subject) {
    const { port } = await subject.startServer('--requirepass', 'secret')
    const clients = [
      subject.createClient({ port, password: 'secret' }),
      subject.createClient({ port, password: 'wrong', maxRetriesPerRequest: 0 }),
      subject.createClient({ port: await freePort(), maxRetriesPerRequest: 0 }),
    ]
    const calls = clients.map((client) => subject.create({}, client).acquire(['a'], MINUTE))
    const outcomes = await Promise.all(calls.map(getOutcome))
    expect(outcomes).toEqual(['resolved', 'ExecutionError', 'ExecutionError'])
  },

  async 'a lock outlives its process, which exits by itself'(subject) {
    const endings = ['await redlock.quit()', 'redis.disconnect()', 'process.exit(3)']
    const exits = []
    for (const [index, ending] of endings.entries()) {
      exits.push(await subject.runProcess(`await redlock.acquire(['${index}'], 600000); ${ending}`))
      expect(await subject.getTtlMinutes(String(index))).toBe(10)
    }
    return exits
  },

  async 'the lock of a killed holder ends after its duration'(subject) {
    const { output, exit } = await subject.runProcess(`
      await redlock.acquire(['long'], 1200000)
      await redlock.using(['using'], 1000, { retryCount: -1 }, async () => {
        print((await redlock.acquire(['short'], 500, { retryCount: -1 })).expiration)
        process.kill(process.pid, 'SIGKILL')
      })`)
    await subject.create(RETRY_FOREVER).acquire(['short'], MINUTE)
    expect(Date.now()).toBeGreaterThanOrEqual(Number(output))
    await subject.create(RETRY_FOREVER).acquire(['using'], MINUTE)
    return [exit, await subject.getTtlMinutes('long')]
  },

  async 'another process extends and releases a lock from its value'(subject) {
    const lock = await subject.create().acquire(['a', 'b', 'c'], MINUTE)
    const value = JSON.stringify(lock.value)
    const child = await subject.runProcess(`
      await new Lock(redlock, ['c', 'b', 'a'], ${value}, [], ${lock.expiration}).extend(1800000)
      await redlock.release({ resources: ['c', 'b'], value: ${value} })
      await redlock.quit()`)
    expect(child.exit).toBe(0)
    expect([await subject.isFree('b'), await subject.isFree('c')]).toEqual([true, true])
    expect(await subject.getTtlMinutes('a')).toBe(30)
  },

  async 'a wrong value releases nothing'(subject) {
    const redlock = subject.create()
    await redlock.acquire(['a'], MINUTE)
    const foreign = await redlock.acquire(['b'], MINUTE)
    const failures = []
    for (const value of ['', 'f'.repeat(32), foreign.value]) {
      const lock = new subject.module.Lock(redlock, ['a'], value, [], Infinity)
      failures.push(
        await describeFailure(lock.extend(MINUTE)),
        await describeFailure(lock.release()),
      )
    }
    expect([await subject.isFree('a'), await subject.isFree('b')]).toEqual([false, false])
    return failures
  },
}

/** Both observations are pinned, so that a listed difference cannot hide another one. */
interface Difference {
  readonly run: Scenario
  readonly redlock: unknown
  readonly compat: unknown
}

/** The keys are the bold terms of the list in `docs/migrating.md`. */
const DIFFERENT: Readonly<Record<string, Difference>> = {
  'Named import': {
    run: ({ module }) => Object.keys(module).sort(),
    redlock: ['ExecutionError', 'Lock', 'ResourceLockedError', 'default'],
    compat: ['ExecutionError', 'Lock', 'Redlock', 'ResourceLockedError'],
  },
  'Redis keys': {
    async run(subject) {
      await subject.create().acquire(['a'], MINUTE)
      return [await subject.createClient().del('a'), await subject.isFree('a')]
    },
    redlock: [1, true],
    compat: [0, false],
  },
  'One client': {
    run: (subject) =>
      getThrownMessage(() => new subject.Redlock([subject.createClient(), subject.createClient()])),
    redlock: undefined,
    compat: expect.stringMatching(/2 clients.* etcd.* PostgreSQL.* replicas/),
  },
  'Separate connection': {
    async run(subject) {
      const client = subject.createClient()
      await client.select(2)
      await subject.create({}, client).acquire(['a'], MINUTE)
      const offline = subject.createClient({ port: await freePort(), maxRetriesPerRequest: null })
      return [
        await subject.isFree('a'),
        await subject.orPending(getOutcome(subject.create({}, offline).acquire(['a'], MINUTE))),
      ]
    },
    redlock: [true, 'pending'],
    compat: [false, 'ExecutionError'],
  },
  'Custom scripts': {
    run(subject) {
      const args = [[subject.createClient()], {}, { acquireScript: (script: string) => script }]
      const message = getThrownMessage(() => Reflect.construct(subject.Redlock, args))
      return [message, 'scripts' in subject.create()]
    },
    redlock: [undefined, true],
    compat: [expect.stringContaining('custom Lua scripts'), false],
  },
  'Redlock 4 API': {
    async run(subject) {
      const redlock = subject.create()
      return [
        getThrownMessage(() => redlock.acquire(['a'], MINUTE, (() => {}) as never)),
        getThrownMessage(() => redlock.on('clientError', () => {})),
        await getOutcome(redlock.acquire('b' as never, MINUTE)),
      ]
    },
    redlock: [undefined, undefined, 'resolved'],
    compat: [
      expect.stringMatching(/callback for acquire.* redlock 4.* use the returned promise/),
      expect.stringMatching(/clientError.* redlock 4.* use the error event/),
      'TypeError',
    ],
  },
  'Lock value': {
    run: async (subject) => (await subject.create().acquire(['a', 'b'], MINUTE)).value,
    redlock: expect.stringMatching(/^[\da-f]{32}$/),
    compat: expect.stringMatching(/^[^,]{33,75},[^,]{33,75}$/),
  },
  'Resource names': {
    run(subject) {
      const redlock = subject.create()
      const names = ['x'.repeat(512), 'x'.repeat(513), '', 'a\n']
      return Promise.all(names.map((name) => getOutcome(redlock.acquire([name], MINUTE))))
    },
    redlock: ['resolved', 'resolved', 'resolved', 'resolved'],
    compat: ['resolved', 'ExecutionError', 'ExecutionError', 'ExecutionError'],
  },
  'Duration limits': {
    async run(subject) {
      const client = subject.createClient()
      const redlock = subject.create({}, client)
      // On a busy machine, a single round can take longer than the minimum duration.
      let hasOutlasted = false
      for (let round = 0; round < 50 && !hasOutlasted; round += 1) {
        await redlock.acquire([`short${round}`], 1, RETRY_FOREVER)
        await sleep(5)
        hasOutlasted = !(await subject.isFree(`short${round}`, client))
      }
      return [hasOutlasted, await getOutcome(redlock.acquire(['long'], 367 * 24 * 60 * MINUTE))]
    },
    redlock: [false, 'resolved'],
    compat: [true, 'ExecutionError'],
  },
  'Slow replies': {
    async run(subject) {
      const ownServer = await subject.startServer()
      const redlock = subject.create({}, subject.createClient({ port: ownServer.port }))
      await redlock.acquire(['warm-up'], MINUTE)
      ownServer.freeze()
      const outcome = getOutcome(redlock.acquire(['a'], 100))
      await sleep(1000)
      ownServer.thaw()
      return outcome
    },
    redlock: 'resolved',
    compat: 'ExecutionError',
  },
  'Error messages': {
    async run(subject) {
      const redlock = subject.create()
      const [lock, released] = [
        await redlock.acquire(['a'], MINUTE),
        await redlock.acquire(['b'], MINUTE),
      ]
      await released.release()
      const unreachable = subject.createClient({ port: await freePort(), maxRetriesPerRequest: 0 })
      const closed = subject.create()
      await closed.quit()
      const calls = [
        redlock.acquire(['a'], MINUTE),
        redlock.acquire(['a', 'c'], MINUTE),
        released.release(),
        released.extend(MINUTE),
        Object.assign(lock, { expiration: Date.now() - MINUTE }).extend(MINUTE),
        subject.create({}, unreachable).acquire(['a'], MINUTE),
        closed.acquire(['d'], MINUTE),
      ]
      const errors = await Promise.all(calls.map(getError))
      return errors.map(({ message }) => message.split(' Cause: ').slice(1).join())
    },
    redlock: Array(7).fill(''),
    compat: [
      expect.stringMatching(/^"a" is held by .+ pid \d+ \(.+\)$/),
      expect.stringMatching(/^"a" is held by .+ pid \d+ \(.+\)$/),
      expect.stringContaining('"b" has expired or was removed'),
      expect.stringContaining('was released, or replaced'),
      expect.stringMatching(/^its expiration was .+ ago$/),
      expect.stringContaining('ECONNREFUSED'),
      expect.stringContaining('the Redis client of this Redlock is closed'),
    ],
  },
  'Shorter extension': {
    async run(subject) {
      await (await subject.create().acquire(['a'], 60 * MINUTE)).extend(10 * MINUTE)
      return subject.getTtlMinutes('a')
    },
    redlock: 10,
    compat: 60,
  },
  'Several resources': {
    async run(subject) {
      const redlock = subject.create()
      await redlock.acquire(['warm-up'], MINUTE)
      const calls = [redlock.acquire(['a', 'b'], MINUTE), redlock.acquire(['b'], MINUTE)]
      return [...(await Promise.all(calls.map(getOutcome))), await subject.isFree('a')]
    },
    redlock: ['resolved', 'ExecutionError', false],
    compat: ['ExecutionError', 'resolved', true],
  },
  'Expiration after retries': {
    async run(subject) {
      const held = await subject.create().acquire(['a'], MINUTE)
      const redlock = subject.create({ ...RETRY_FOREVER, driftFactor: 0 })
      const waiting = redlock.acquire(['a'], MINUTE)
      await waitForAttempt(redlock)
      await sleep(10)
      const failedAt = Date.now()
      await waitForAttempt(redlock)
      await held.release()
      return (await waiting).expiration + 2 - MINUTE >= failedAt ? 'last attempt' : 'first attempt'
    },
    redlock: 'first attempt',
    compat: 'last attempt',
  },
  'Futile retries': {
    async run(subject) {
      const redlock = subject.create({ retryCount: 2, retryDelay: 1, retryJitter: 0 })
      const countAttempts = async (call: Promise<unknown>) => (await getError(call)).attempts.length
      const lock = await redlock.acquire(['a'], MINUTE)
      await subject.forceRelease('a')
      return [
        await countAttempts(lock.extend(MINUTE)),
        await countAttempts(lock.release()),
        await countAttempts(redlock.acquire(['a'], 0)),
        await countAttempts(redlock.quit().then(() => redlock.acquire(['a'], MINUTE))),
      ]
    },
    redlock: [3, 3, 3, 3],
    compat: [1, 1, 1, 1],
  },
  'Closed client': {
    async run(subject) {
      const client = subject.createClient()
      const lock = await subject.create({}, client).acquire(['a'], MINUTE)
      await Promise.all([once(client, 'end'), client.quit()])
      const outcomes = [await getOutcome(lock.extend(MINUTE)), await getOutcome(lock.release())]
      return [...outcomes, await subject.isFree('a')]
    },
    redlock: ['ExecutionError', 'ExecutionError', false],
    compat: ['resolved', 'resolved', true],
  },
  'Abort signal': {
    async run(subject) {
      const ownServer = await subject.startServer()
      const observe = (redlock: Compat.Redlock, duration: number, injectFault: () => unknown) =>
        new Promise((resolve, reject) => {
          const routine = async (signal: Compat.RedlockAbortSignal): Promise<void> => {
            const aborted = once(signal, 'abort').then(() => signal.error?.message)
            await injectFault()
            resolve(await subject.orPending(aborted))
          }
          redlock.using(['a'], duration, RETRY_FOREVER, routine).catch(reject)
        })
      // Extend early. If its timer fires after the expiry, redlock aborts without a request.
      const frozen = subject.create(
        { automaticExtensionThreshold: 1900 },
        subject.createClient({ port: ownServer.port }),
      )
      // The retry delay keeps redlock from extending in a busy loop.
      const lost = subject.create({ ...EXTEND_OFTEN, retryCount: 1, retryDelay: MINUTE })
      return Promise.all([
        observe(lost, MINUTE, () => subject.forceRelease('a')),
        observe(frozen, 2000, () => ownServer.freeze()),
      ])
    },
    redlock: ['pending', 'pending'],
    compat: [
      expect.stringContaining('quorum'),
      expect.stringMatching(/already-expired.* got no reply/),
    ],
  },
  'Duplicate resources': {
    async run(subject) {
      const lock = await subject.create().acquire(['a', 'a'], MINUTE)
      return [await getOutcome(lock.release()), await subject.isFree('a')]
    },
    redlock: ['ExecutionError', true],
    compat: ['resolved', true],
  },
  'Error details': {
    async run(subject) {
      const redlock = subject.create()
      await redlock.acquire(['a'], MINUTE)
      let eventCount = 0
      redlock.on('error', () => (eventCount += 1))
      const cause = (await getError(redlock.acquire(['a'], MINUTE))).cause as Error | undefined
      return [cause?.name, await getOutcome(redlock.acquire(['a'], 0.5)), eventCount]
    },
    redlock: [undefined, 'Error', 2],
    compat: ['ResourceLockedError', 'TypeError', 1],
  },
}

function readListedDifferences(): string[] {
  const page = readFileSync(new URL('../../docs/migrating.md', import.meta.url), 'utf8')
  const [, section = ''] = /^### Differences from redlock 5$(.*?)^## /ms.exec(page) ?? []
  return [...section.matchAll(/^- (?:\*\*(.+?)\.\*\*)?.*/gm)].map(([line, term]) => term ?? line)
}

async function observeBoth(
  run: Scenario,
  context: TestContext,
): Promise<{ redlock: unknown; compat: unknown }> {
  const [redlock, compat] = await Promise.all([
    run(new Subject('redlock', context)),
    run(new Subject('compat', context)),
  ])
  return { redlock, compat }
}

describe.concurrent('compared with redlock 5', () => {
  test.for(Object.entries(EQUAL))('%s', async ([, run], context) => {
    const { redlock, compat } = await observeBoth(run, context)
    expect(compat).toEqual(redlock)
  })

  test.for(Object.entries(DIFFERENT))('differs: %s', async ([, { run, ...expected }], context) => {
    const observed = await observeBoth(run, context)
    expect(observed).toEqual(expected)
    expect(observed.compat).not.toEqual(observed.redlock)
  })

  test('docs/migrating.md lists exactly the differences that exist', () => {
    expect(readListedDifferences()).toEqual(Object.keys(DIFFERENT))
  })

  test('every public method of redlock 5 exists', (context) => {
    const [redlock, compat] = [new Subject('redlock', context), new Subject('compat', context)]
    const getMethods = ({ Redlock, module }: Subject) =>
      [Redlock, module.Lock]
        .flatMap(({ name, prototype }) =>
          Object.getOwnPropertyNames(prototype).map((method) => `${name}.${method}`),
        )
        .filter((method) => !method.includes('._'))
    expect(getMethods(compat)).toEqual(expect.arrayContaining(getMethods(redlock)))
  })
})

test('every method and callback of redlock 4 throws an error that names its replacement', async (context) => {
  const subject = new Subject('compat', context)
  const Redlock4 = require('redlock4') as { prototype: object; Lock: { prototype: object } }
  const redlock = subject.create()
  const lock = await redlock.acquire(['a'], MINUTE)
  const explanation = /is part of redlock 4, but redlock-compat implements redlock 5; use \w+/
  for (const [target, { prototype }] of [
    [redlock, Redlock4],
    [lock, Redlock4.Lock],
  ] as const) {
    const methods = Object.keys(prototype).filter((name) => !name.startsWith('_'))
    expect(methods).toContain('unlock')
    for (const name of methods)
      expect(() => Reflect.apply(Reflect.get(target, name), target, ['a', 1000, () => {}])).toThrow(
        explanation,
      )
  }
  for (const name of ['Lock', 'LockError'])
    expect(() => Reflect.get(subject.Redlock, name)).toThrow(explanation)
  expect(await subject.isFree('a')).toBe(false)
})

test('a node-redis client and connect() see the same locks as an ioredis client', async (context) => {
  const subject = new Subject('compat', context)
  const client = await createClient({ url: server.url, keyPrefix: subject.keyPrefix }).connect()
  const redlock = new subject.Redlock([client])
  await redlock.acquire(['a'], MINUTE)
  await redlock.quit()
  expect([client.isOpen, await subject.isFree('a')]).toEqual([false, false])
  await using native = connect(subject.createClient(), { prefix: subject.keyPrefix })
  expect(await native.tryAcquire('a')).toBeUndefined()
  await native.run('b', async () => expect(await subject.isFree('b')).toBe(false))
})

test('a routine keeps its lock after its client was closed, and the process then exits', async (context) => {
  const subject = new Subject('compat', context)
  const { output, exit } = await subject.runProcess(`
    const { createClient } = require(${JSON.stringify(require.resolve('redis'))})
    const createNodeRedis = () => createClient(${JSON.stringify({ url: server.url, keyPrefix: subject.keyPrefix })}).connect()
    const cases = [
      [redis, () => redlock.quit()],
      [redis.duplicate(), (client) => client.quit()],
      [redis.duplicate(), (client) => client.disconnect()],
      [await createNodeRedis(), (client) => client.quit()],
      [await createNodeRedis(), (client) => client.destroy()],
    ]
    print(await Promise.all(cases.map(([client, close], index) => {
      const instance = new Redlock([client], ${JSON.stringify({ ...EXTEND_OFTEN, retryCount: 3 })})
      return instance.using([String(index)], ${MINUTE}, async (signal) => {
        await Promise.all([new Promise((resolve) => client.once('end', resolve)), close(client)])
        await new Promise((resolve, reject) => {
          instance.on('error', reject)
          instance.extend = (...args) => Redlock.prototype.extend.apply(instance, args).finally(resolve)
        })
        return signal.aborted ? 'aborted' : 'paid'
      })
    })))`)
  expect([JSON.parse(output), exit]).toEqual([Array(5).fill('paid'), 0])
  for (const name of '01234') expect(await subject.isFree(name)).toBe(true)
})

test('the signal of using is aborted right after a stall that outlasts the lock', async (context) => {
  const { output } = await new Subject('compat', context).runProcess(`
    await redlock.using(['warm-up'], ${MINUTE}, async () => {})
    await redlock.using(['a'], 3000, async (signal) => {
      const before = signal.aborted
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 3000)
      print([before, signal.aborted, signal.error?.name])
    }).catch(() => {})
    await redlock.quit()`)
  expect(JSON.parse(output)).toEqual([false, true, 'ExecutionError'])
})

test('the connection of a closed client ends with its last routine, and after a late release', async (context) => {
  const subject = new Subject('compat', context)
  const client = subject.createClient({ db: 9 })
  const admin = subject.createClient()
  const isDisconnected = async () => !String(await admin.client('LIST')).includes(' db=9 ')
  const redlock = subject.create({}, client)
  const lock = await redlock.acquire(['a'], MINUTE)
  await redlock.using(['b'], MINUTE, () => redlock.quit())
  await waitUntil(isDisconnected)
  await lock.release()
  await waitUntil(isDisconnected)
  expect(await subject.isFree('a', subject.createClient({ db: 9 }))).toBe(true)
})

test('the keyPrefix of a node-redis cluster applies', async (context) => {
  const subject = new Subject('compat', context)
  const url = `redis://127.0.0.1:${await subject.startCluster()}`
  const outcomes = []
  for (const keyPrefix of ['x:', 'y:', 'x:']) {
    const cluster = createCluster({ rootNodes: [{ url }], keyPrefix })
    await cluster.connect()
    const redlock = new subject.Redlock([cluster], { retryCount: 0 })
    outcomes.push(await getOutcome(redlock.acquire(['a'], MINUTE)))
    await redlock.quit()
  }
  expect(outcomes).toEqual(['resolved', 'resolved', 'ExecutionError'])
})

test('a release succeeds if only some of its resources need a retry', async (context) => {
  const subject = new Subject('compat', context)
  const lock = await subject.create({ retryCount: 1, retryDelay: 0 }).acquire(['a', 'b'], MINUTE)
  using release = vi.spyOn(builtLocksPrototype, 'release')
  release.mockRejectedValueOnce(new Error('one shard is unavailable'))
  expect((await lock.release()).attempts).toHaveLength(2)
  expect([await subject.isFree('a'), await subject.isFree('b')]).toEqual([true, true])
})

test('one of two callers with the same resources wins, even if their commands interleave', async (context) => {
  const subject = new Subject('compat', context)
  const instances = [subject.create(), subject.create()]
  for (const redlock of instances) await redlock.using(['warm-up'], MINUTE, async () => {})
  const original = Reflect.get(builtLocksPrototype, 'acquire') as Function
  using acquire = vi.spyOn(builtLocksPrototype, 'acquire')
  // The first caller is slow to request "b", and the second is slow to request "a".
  acquire.mockImplementation(async function (this: Locks, name: unknown, options: unknown) {
    const isFirstCaller = this === acquire.mock.contexts[0]
    if (name === (isFirstCaller ? 'b' : 'a')) await sleep(100)
    return Reflect.apply(original, this, [name, options]) as never
  })
  const calls = instances.map((redlock) => getOutcome(redlock.acquire(['a', 'b'], MINUTE)))
  expect((await Promise.all(calls)).toSorted()).toEqual(['ExecutionError', 'resolved'])
})
