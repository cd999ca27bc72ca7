/**
 * Runs the recipes on simulated time, with the client for production in place of their own.
 * Their work outlasts that client's `wait` and `maxHold`, throws, or loses its lease.
 */

import { DatabaseSync } from 'node:sqlite'
import { describe, expect, test, vi } from 'vitest'
import { connect, type ConnectOptions, httpStatus, LeaseLostError } from '../../../src/index.ts'
import { memoryBackend, simulatedTime } from '../../../src/testing/index.ts'
import { readSnippet } from '../../../tools/docs/pages.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { PRODUCTION_OPTIONS } from '../../harness/helpers/production-options.ts'
import { readRecipe, readRecipeOrSnippet, readRecipeTable, replaceOnce } from './helpers/recipe.ts'
import {
  CALLER_COUNT,
  callConcurrently,
  createPoolClass,
  fail,
  getOutcome,
  revoke,
  startReplica,
} from './helpers/replica.ts'

const MINUTE_MS = 60_000

class Service {
  readonly time = simulatedTime()
  readonly #runtime = this.time.runtime()
  readonly #backend = memoryBackend({ clocks: this.#runtime })
  startCount = 0
  running = 0
  maxRunning = 0

  connect(options: ConnectOptions = PRODUCTION_OPTIONS) {
    return connect(this.#backend, { runtime: this.time.runtime(), ...options })
  }

  start<Name extends string = never>(code: string, scope: object) {
    return startReplica<Name>(code, { connect: () => this.connect(), ...scope })
  }

  startTwo<Name extends string = never>(code: string, scope: object) {
    return Promise.all([this.start<Name>(code, scope), this.start<Name>(code, scope)])
  }

  sleep(ms: number, signal?: AbortSignal): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#runtime.after(ms, resolve)
      signal?.addEventListener('abort', () => reject(signal.reason))
    })
  }

  /** Stands in for the application's work, and records how many calls overlap. */
  async work(ms: number, signal?: AbortSignal): Promise<string> {
    this.startCount += 1
    this.running += 1
    this.maxRunning = Math.max(this.maxRunning, this.running)
    await this.sleep(ms, signal).finally(() => (this.running -= 1))
    return 'done'
  }

  settle(...calls: Promise<unknown>[]): Promise<unknown[]> {
    return this.time.runUntilSettled(Promise.all(calls.map(getOutcome)), 60 * MINUTE_MS)
  }

  /** Ends a lease once its work is under way. */
  async revoke(name: string, kind?: 'election' | 'semaphore'): Promise<void> {
    await this.sleep(1000)
    await revoke(this.connect(), name, kind && { kind })
  }
}

type Context = { readonly signal: AbortSignal }

test('a nightly job is retried after it throws, and then runs once for ten minutes', async () => {
  const service = new Service()
  let onFinished: (outcome: unknown) => void
  const finished = new Promise((resolve) => (onFinished = resolve))
  const makeReport = vi
    .fn<(context: Context) => Promise<void>>(({ signal }) =>
      getOutcome(service.work(10 * MINUTE_MS, signal)).then(onFinished),
    )
    .mockImplementationOnce(fail)
  await service.startTwo(readSnippet('nightly-job'), { makeReport })
  expect(await service.time.runUntilSettled(finished, 25 * 60 * MINUTE_MS)).toBe('done')
  await service.time.advance(10 * MINUTE_MS)
  expect(makeReport).toHaveBeenCalledTimes(2)
})

describe.each([
  { title: 'a leader', source: 'leader-callbacks', name: 'scheduler' },
  { title: 'a leader that reports its role', source: 'leader-or-follower', name: 'scheduler' },
  { title: 'the owner of a fixed shard', source: 'sharding-fixed.ts', name: 'shard:0' },
])('$title', ({ source, name }) => {
  function start(service: Service, host: string, isBroken = () => false): Promise<unknown> {
    const work = (signal: AbortSignal) => service.work(60 * MINUTE_MS, signal)
    let term: AbortController
    return service.start(readRecipeOrSnippet(source), {
      hostname: () => host,
      consume: (_shard: number, { signal }: Context) => (isBroken() ? fail() : work(signal)),
      scheduler: {
        start() {
          term = new AbortController()
          return isBroken() ? fail() : void getOutcome(work(term.signal))
        },
        stop: () => term.abort(),
      },
    })
  }

  test('keeps working for minutes, and stops for the standby after a lost lease', async () => {
    const service = new Service()
    for (const host of ['a', 'b']) void start(service, host)
    await service.time.advance(5 * MINUTE_MS)
    expect(service).toMatchObject({ startCount: 1, running: 1 })
    await service.settle(service.revoke(name, 'election'), service.sleep(MINUTE_MS))
    expect(service).toMatchObject({ startCount: 2, running: 1 })
  })

  test('hands over to the standby if its work throws, and can lead again', async () => {
    const service = new Service()
    const isBroken = vi.fn<() => boolean>(() => false).mockReturnValueOnce(true)
    const onExit = vi.fn<() => void>()
    void start(service, 'a', isBroken).then(onExit, onExit)
    void start(service, 'b')
    await service.time.advance(1000)
    expect([isBroken.mock.calls.length, service.running]).toEqual([1, 1])
    await service.settle(service.revoke(name, 'election'), service.sleep(MINUTE_MS))
    expect([isBroken.mock.calls.length, service.running]).toEqual([2, 1])
    expect(onExit).not.toHaveBeenCalled()
  })
})

test.each([12, 200])(
  '%i shards keep running for minutes, and only a lost one restarts',
  async (count) => {
    const service = new Service()
    void service.startTwo(replaceOnce(readRecipe('sharding.ts'), '= 12', `= ${count}`), {
      sleep: (ms: number) => service.sleep(ms),
      consume: (_shard: number, { signal }: Context) => service.work(60 * MINUTE_MS, signal),
    })
    await service.time.advance(5000)
    const { startCount } = service
    await service.time.advance(2 * MINUTE_MS)
    expect(service).toMatchObject({ startCount, running: count })
    await service.settle(service.revoke('shard:0'), service.sleep(20_000))
    expect(service).toMatchObject({ startCount: startCount + 1, running: count })
    await service.settle(service.revoke('workers'), service.sleep(20_000))
    expect(service).toMatchObject({ running: count, maxRunning: count })
  },
)

describe('a concurrency limit', () => {
  const recipe = readSnippet('concurrency-limit')

  test('holds for slow calls to an API that cannot abort them', async () => {
    const service = new Service()
    const [a, b] = await service.startTwo<'askInTurn'>(recipe, { ask: () => service.work(90_000) })
    const late = service.sleep(50_000).then(b.askInTurn)
    const outcomes = await service.settle(a.askInTurn(), b.askInTurn(), late)
    expect(service.maxRunning).toBe(2)
    expect(outcomes).toEqual(['done', 'done', 'done'])
  })

  test('aborts a call that has lost its permit', async () => {
    const service = new Service()
    const { askInTurn } = await service.start<'askInTurn'>(recipe, {
      ask: (_question: unknown, signal: AbortSignal) => service.work(50_000, signal),
    })
    expect(await service.settle(askInTurn(), service.revoke('paid-api', 'semaphore'))).toContain(
      'LEASE_LOST',
    )
    expect(service.running).toBe(0)
  })
})

test("with the recipe's own options, a user's request outlasts a crashed replica", async () => {
  const service = new Service()
  const runtime = service.time.runtime()
  await service.settle(service.connect({ runtime }).acquire('user:ada'))
  runtime.kill()
  const response = { writeHead: () => response, end: vi.fn<(body: string) => void>() }
  await service.start(readRecipe('one-request-per-user.ts'), {
    connect: (_redis: unknown, options: ConnectOptions) => service.connect(options),
    httpStatus,
    LeaseLostError,
    Redis: Object,
    redisGuard: () => ({ get: () => 0, set() {} }),
    createServer: (handle: (request: object, response: object) => void) => ({
      listening: true,
      listen: () => handle({ headers: { 'x-user': 'ada' } }, response),
    }),
  })
  await service.time.advance(MINUTE_MS)
  expect(response.end).toHaveBeenCalledWith('1')
})

describe('an import', () => {
  const start = (service: Service) =>
    service.startTwo<'importAll'>(readRecipe('renew-on-progress.ts'), {
      saveBatch: (ms: number) => (ms ? service.work(ms) : fail()),
    })

  test('runs for minutes, while its rivals time out', async () => {
    const service = new Service()
    const calls = callConcurrently(await start(service), ({ importAll }) =>
      importAll([50_000, 50_000, 50_000]),
    )
    expect(await service.settle(calls)).toEqual([{ undefined: 1, LOCK_BUSY: CALLER_COUNT - 1 }])
    expect(service.startCount).toBe(3)
  })

  test('frees the lock if a batch throws, and saves no further batch after a loss', async () => {
    const service = new Service()
    const [a, b] = await start(service)
    const outcomes = await service.settle(
      a.importAll([0]),
      b.importAll([5000, 5000]),
      service.revoke('import'),
    )
    expect(outcomes).toEqual(['broken', 'LEASE_LOST', undefined])
    expect(service.startCount).toBe(1)
  })
})

describe('a cache', () => {
  test('keeps the newer value when a slow replica has lost its lease', async () => {
    const service = new Service()
    const cache = new Map<string, string>()
    const makePrices = vi
      .fn<() => Promise<string>>(async () => 'new')
      .mockImplementationOnce(() => service.sleep(90_000).then(() => 'old'))
    const [a, b] = await service.startTwo<'prices'>(readRecipe('cache-stampede.ts'), {
      createKeyv: () => Object.assign(cache, { on() {} }),
      makePrices,
    })
    const outcomes = await service.settle(
      a.prices(),
      b.prices(),
      service.sleep(55_000).then(b.prices),
      service.sleep(100_000).then(a.prices),
    )
    expect(outcomes).toEqual(['LEASE_LOST', 'LOCK_BUSY', 'new', 'new'])
  })
})

describe('an optional lock', () => {
  const recipe = readRecipe('fail-open.ts')

  test('does not fail open under overload', async () => {
    const service = new Service()
    const calls = callConcurrently(
      await service.startTwo<'withOptionalLock'>(recipe, {}),
      ({ withOptionalLock }) => withOptionalLock('prices', () => service.work(100)),
    )
    const [counts] = await service.settle(calls)
    expect(counts).toEqual({
      done: service.startCount,
      LOCK_BUSY: CALLER_COUNT - service.startCount,
    })
    expect(service.maxRunning).toBe(1)
  })

  test('is released after an error, and returns the result after a lost lease', async () => {
    const service = new Service()
    const [a, b] = await service.startTwo<'withOptionalLock'>(recipe, {})
    expect(
      await service.settle(
        a.withOptionalLock('prices', fail),
        b.withOptionalLock('prices', () => service.work(90_000)),
      ),
    ).toEqual(['broken', 'done'])
  })
})

describe("a tenant's jobs", () => {
  /** Passes one job to the processor of a new worker. under-load.proc.test.ts uses BullMQ itself. */
  const runJob = (service: Service, ms: number): Promise<unknown> =>
    new Promise((resolve) => {
      void service.start(readRecipe('bullmq-tenants.ts'), {
        send: (_job: unknown, signal?: AbortSignal) => service.work(ms, signal),
        Worker: function (_queue: string, processJob: (job: object) => Promise<unknown>) {
          resolve(processJob({ data: { tenant: 'ada' } }))
        },
      })
    })

  test.each([15_000, 90_000])('all succeed, one at a time, if each takes %i ms', async (ms) => {
    const service = new Service()
    expect(await service.settle(...[1, 2, 3].map(() => runJob(service, ms)))).toEqual([
      'done',
      'done',
      'done',
    ])
    expect(service.maxRunning).toBe(1)
  })

  test('stop when their lease is lost', async () => {
    const service = new Service()
    expect(await service.settle(runJob(service, 50_000), service.revoke('tenant:ada'))).toContain(
      'LEASE_LOST',
    )
    expect(service.running).toBe(0)
  })
})

describe('an OAuth refresh that takes 90 seconds', () => {
  function start(service: Service) {
    let stored = '{ "access": "old" }'
    return service.startTwo<'newToken'>(readRecipe('oauth-token-refresh-cli.ts'), {
      homedir: String,
      join: String,
      readFileSync: () => stored,
      writeFileSync: (_path: string, text: string) => (stored = text),
      renameSync() {},
      refresh: () => service.work(90_000).then(() => ({ access: 'new' })),
    })
  }
  const old = { access: 'old' }

  test('is not repeated by another instance', async () => {
    const service = new Service()
    const [a, b] = await start(service)
    const outcomes = await service.settle(
      a.newToken(old),
      service.sleep(80_000).then(() => b.newToken(old)),
    )
    expect(service.startCount).toBe(1)
    expect(outcomes).toEqual([{ access: 'new' }, { access: 'new' }])
  })

  test('saves its token even after a lost lease', async () => {
    const service = new Service()
    const [a, b] = await start(service)
    await service.settle(a.newToken(old), service.revoke('login'), service.sleep(100_000))
    expect(await service.settle(b.newToken(old))).toEqual([{ access: 'new' }])
    expect(service.startCount).toBe(1)
  })
})

describe('an OAuth refresh on a server that takes 90 seconds', () => {
  const old = { access: 'old', refresh: 'first' }
  const rotated = { access: 'new', refresh: 'second' }

  /** SQLite runs the recipe's statements, because simulated time does not wait for a server. */
  async function start() {
    const service = new Service()
    const database = closeAfterTest(new DatabaseSync(':memory:'))
    database.exec(`${readRecipeTable('oauth-token-refresh-server.ts')}
      INSERT INTO logins VALUES ('ada', 'old', 'first')`)
    async function query(text: string, values: string[]) {
      // SQLite takes `$1` for a name.
      const parameters = Object.fromEntries(values.map((value, index) => [`$${index + 1}`, value]))
      const rows = database.prepare(text).all(parameters)
      return { rows, rowCount: database.prepare('SELECT changes() AS count').get()!['count'] }
    }
    const [a, b] = await service.startTwo<'readLogin' | 'refreshLogin'>(
      readRecipe('oauth-token-refresh-server.ts'),
      { Pool: createPoolClass(query), refresh: () => service.work(90_000).then(() => rotated) },
    )
    return { service, database, a, b }
  }

  test('is not repeated by another replica', async () => {
    const { service, a, b } = await start()
    const outcomes = await service.settle(
      a.refreshLogin('ada', old),
      service.sleep(80_000).then(() => b.refreshLogin('ada', old)),
    )
    expect(service.startCount).toBe(1)
    expect(outcomes).toEqual([rotated, rotated])
  })

  test('saves its token even after a lost lease', async () => {
    const { service, a, b } = await start()
    const [outcome] = await service.settle(
      a.refreshLogin('ada', old),
      service.revoke('login:ada'),
      service.sleep(100_000),
    )
    expect(outcome).toBe('LEASE_LOST')
    expect(await service.settle(b.refreshLogin('ada', old))).toEqual([rotated])
    expect(service.startCount).toBe(1)
  })

  test('keeps and returns a login that has replaced the old one meanwhile', async () => {
    const { service, database, a, b } = await start()
    const logIn = () => database.exec(`UPDATE logins SET access = 'other', refresh = 'third'`)
    const [outcome] = await service.settle(
      a.refreshLogin('ada', old),
      service.sleep(1000).then(logIn),
    )
    const login = { access: 'other', refresh: 'third' }
    expect([outcome, await b.readLogin('ada')]).toEqual([login, login])
  })
})
