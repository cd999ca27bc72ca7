/**
 * Two versions of holdfast share one queue: each release of `versions.ts` with the current version,
 * and the current version with a simulated next one. The stored data of the first release must
 * still open. `npm run test:matrix upgrade` tests all servers, with a rolling deploy of six replicas.
 */

import { execFile } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import * as fc from 'fast-check'
import { Redis } from 'ioredis'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { versionError } from '../../../src/backend-kit/errors.ts'
import type { LogOp } from '../../../src/backends/file/log-line.ts'
import { Replica, type ReplicaState } from '../../../src/backends/file/replica.ts'
import type * as connecting from '../../../src/connect/connect.ts'
import type { Backend, Command } from '../../../src/contract.ts'
import type { Lease, Locks } from '../../../src/index.ts'
import type * as runtime from '../../../src/runtime/runtime.ts'
import type { BackendFixture } from '../../../src/testing/index.ts'
import type { FakeClock } from '../../harness/clocks/fake-clock.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { createServerClock } from '../../harness/helpers/conformance/skip-time.ts'
import {
  describeConformance,
  createRealTimeFixture,
} from '../../harness/helpers/conformance/suite.ts'
import { DAILY } from '../../harness/helpers/jobs.ts'
import { IS_LONG, RUN_MULTIPLIER } from '../../harness/helpers/settings.ts'
import { createTempDirectory, startWorker, type Worker } from '../../harness/helpers/workers.ts'
import {
  DatabaseServer,
  MARIADB,
  MONGODB,
  POSTGRES,
  SYNCED_POSTGRES,
  withFakeClock,
} from '../../harness/servers/database.ts'
import { Etcd } from '../../harness/servers/etcd.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { AFTER_NEXT, NEXT } from './next.ts'
import {
  checkOutFirstRelease,
  checkOutReleases,
  createPatchedVersion,
  load,
  loadConnect,
} from './versions.ts'

const releases = checkOutReleases()
const currentVersion = fileURLToPath(new URL('../../..', import.meta.url))
const nextVersion = createPatchedVersion('next', NEXT)
const versionAfterNext = createPatchedVersion('after next', AFTER_NEXT)

type Pair = readonly [older: string, newer: string]
type NamedPair = readonly [what: string, ...Pair]
const RELEASE_PAIRS = releases.map(([name, root]): NamedPair => [
  `${name} and the present version`,
  root,
  currentVersion,
])
const PAIRS: readonly NamedPair[] = [
  ...RELEASE_PAIRS,
  ['the present version and the next one', currentVersion, nextVersion],
  [
    'the next version and the one after it, which writes another format',
    nextVersion,
    versionAfterNext,
  ],
]
/** Only for the tests of stored data. */
const FIRST_RELEASE_PAIR: NamedPair = [
  'the first release and the present version',
  checkOutFirstRelease(),
  currentVersion,
]

interface Server {
  /** Each call may lead to another store. */
  readonly url: () => string
  readonly end: () => unknown
}

const postgresUrl = (port: number, user = 'test'): string =>
  `postgres://${user}@127.0.0.1:${port}/postgres`

const clocks: Readonly<Record<string, FakeClock | undefined>> = {
  redis: createServerClock(),
  postgres: createServerClock(),
  mysql: createServerClock(),
}

/** The servers that also get a rolling deploy, for each pair. */
const FULLY_TESTED: Readonly<Record<string, () => Promise<Server>>> = {
  redis: async () => {
    const server = await RedisServer.startWith({ env: clocks['redis']?.env })
    return { url: () => server.url, end: () => server.end() }
  },
  postgres: async () => {
    const server = await DatabaseServer.start(withFakeClock(SYNCED_POSTGRES, clocks['postgres']))
    return { url: () => postgresUrl(server.port), end: () => server.end() }
  },
  file: async () => {
    const root = mkdtempSync(join(tmpdir(), 'holdfast-'))
    let count = 0
    return {
      url: () => `file:${join(root, String((count += 1)))}`,
      end: () => rmSync(root, { recursive: true }),
    }
  },
}
const BRIEFLY_TESTED: typeof FULLY_TESTED = {
  mysql: async () => {
    const { server, url } = await startMariadb(withFakeClock(MARIADB, clocks['mysql']))
    return { url: () => url, end: () => server.end() }
  },
  mongodb: async () => {
    const server = await DatabaseServer.start(MONGODB)
    return { url: () => `mongodb://127.0.0.1:${server.port}/shop`, end: () => server.end() }
  },
  etcd: async () => {
    const etcd = await Etcd.start()
    return { url: () => `etcd://127.0.0.1:${etcd.members[0]!.port}`, end: () => etcd.end() }
  },
}
const missing = new Set(
  Object.entries({ postgres: POSTGRES, mysql: MARIADB, mongodb: MONGODB }).flatMap(([name, kind]) =>
    DatabaseServer.isMissing(kind) ? name : [],
  ),
)

const OPTIONS = { ttl: '30s', wait: '60s' } as const

/** Expects FIFO order among waiters, each of which hands over to a process of the other version. */
async function expectFifoOrder(workers: readonly Worker[]): Promise<void> {
  const [first, ...others] = workers as [Worker, ...Worker[]]
  const fencingTokens = [await first.evaluate((context) => context.acquire('turns'))]
  const order: number[] = []
  const grants: Promise<unknown>[] = []
  for (const [index, worker] of others.entries()) {
    const grant = worker.evaluate((context) => context.acquire('turns'))
    grants.push(
      grant.then((fencingToken) => void (order.push(index), fencingTokens.push(fencingToken))),
    )
    const countWaiters = (): Promise<number | undefined> =>
      first.evaluate(async ({ locks }) => (await locks.admin.inspect('turns'))?.waiters.length)
    await expect.poll(countWaiters).toBe(index + 1)
  }
  for (const [index, worker] of workers.entries()) {
    await worker.evaluate((context) => context.release('turns'))
    await grants[index]
  }
  expect(order).toEqual([...others.keys()])
  expect(fencingTokens).toEqual([...new Set(fencingTokens)].toSorted((a, b) => a - b))
}

/**
 * Expects a force-released holder to lose its lease, and the lock of a killed holder to be freed.
 */
async function expectLeaseLoss(holder: Worker, other: Worker): Promise<void> {
  await holder.evaluate((context) => context.acquire('evicted'))
  await other.evaluate(async ({ locks }) =>
    locks.admin.forceRelease(
      'evicted',
      (await locks.admin.inspect('evicted'))!.holders[0]!.fencingToken,
    ),
  )
  const reason = holder.evaluate(async ({ leases }) => {
    const { signal } = leases.get('evicted')!
    if (!signal.aborted) await new Promise((resolve) => signal.addEventListener('abort', resolve))
    return (signal.reason as { reason: string }).reason
  })
  expect(await reason).toBe('force-released')
  const fencingToken = await holder.evaluate((context) => context.acquire('killed', { ttl: '3s' }))
  const later = other.evaluate((context) => context.acquire('killed'))
  await holder.kill()
  expect(await later).toBeGreaterThan(fencingToken)
  await other.evaluate((context) => context.release('killed'))
}

/** Runs a rolling deploy and a rollback. Only the lock protects the counter. */
async function runRollingDeploy(url: string, [older, newer]: Pair, count: number): Promise<void> {
  const counter = join(createTempDirectory(), 'counter')
  writeFileSync(counter, '0'.padStart(12))
  let sum = 0
  const start = async (root: string): Promise<() => Promise<void>> => {
    const worker = await startWorker(url, OPTIONS, { root })
    const work = worker.evaluate(
      (context, file) => context.runCriticalSections({ name: 'counter', counterFile: file }),
      counter,
    )
    return async () => {
      await worker.evaluate((context) => void (context.shouldStop = true))
      const sectionCount = await work
      sum += sectionCount
      await worker.kill()
    }
  }
  const replicas = await Promise.all(Array.from({ length: count }, () => start(older)))
  for (const root of [newer, older])
    for (const index of replicas.keys()) {
      const replica = await start(root)
      await replicas[index]!()
      replicas[index] = replica
    }
  await Promise.all(replicas.map((stop) => stop()))
  expect(sum).toBeGreaterThan(0)
  expect(Number(readFileSync(counter, 'utf8'))).toBe(sum)
}

/**
 * Sends commands to two versions in turn. A repeated acquire goes to the version that sent it
 * first.
 */
function alternateVersions(versions: readonly Backend[]): Backend {
  const versionByOwnerToken = new Map<string, Backend>()
  let turn = 0
  const nextBackend = (): Backend => versions[(turn += 1) % versions.length]!
  return {
    kind: versions[0]!.kind,
    execute(commands) {
      const [first] = commands as readonly Command[]
      const ownerToken = first?.op === 'acquire' ? first.request.ownerToken : ''
      const version = versionByOwnerToken.get(ownerToken) ?? nextBackend()
      if (ownerToken !== '') versionByOwnerToken.set(ownerToken, version)
      return version.execute(commands)
    },
    subscribe(listener) {
      const unsubscribes = versions.map((version) => version.subscribe(listener))
      return () => unsubscribes.forEach((unsubscribe) => unsubscribe())
    },
    getActivity: () =>
      versions.map((version) => version.getActivity?.()).find((each) => each?.silentMs),
    list: (...args) => nextBackend().list(...args),
    diagnose: () => nextBackend().diagnose(),
    close: async () => void (await Promise.all(versions.map((version) => version.close()))),
  }
}

const servers = Object.entries(
  IS_LONG ? { ...FULLY_TESTED, ...BRIEFLY_TESTED } : FULLY_TESTED,
).filter(([name]) => !missing.has(name))

describe.each(servers)('%s', (name, start) => {
  let server: Server
  beforeAll(async () => void (server = await start()))
  afterAll(() => server.end())

  test.each(IS_LONG ? PAIRS : PAIRS.slice(0, -1))(
    '%s work in one queue',
    async (_, older, newer) => {
      const url = server.url()
      const roots = [older, newer, older, newer]
      const workers = await Promise.all(roots.map((root) => startWorker(url, OPTIONS, { root })))
      await expectFifoOrder(workers)
      await expectLeaseLoss(workers[0]!, workers[1]!)
      await expectLeaseLoss(workers[3]!, workers[2]!)
      if (name in FULLY_TESTED) await runRollingDeploy(url, [older, newer], IS_LONG ? 6 : 2)
    },
  )

  test.each(RELEASE_PAIRS)(
    '%s: a lock is free when the newer one has forced it, and the older one reports why',
    async (pair, ...roots) => {
      const url = server.url()
      const start = (root: string) => startWorker(url, { ...OPTIONS, prefix: pair }, { root })
      const [older, newer] = await Promise.all([start(roots[0]), start(roots[1])])
      const fencingToken = await older.evaluate((context) => context.acquire('forced'))
      const forcing = newer.evaluate(
        async (context, token) => [
          await context.locks.admin.forceRelease('forced', BigInt(token)),
          await context.tryAcquire('forced'),
        ],
        fencingToken,
      )
      const loss = await older.evaluate(async ({ leases }) => {
        const lease = leases.get('forced')!
        const { signal } = lease
        if (!signal.aborted) await new Promise((done) => signal.addEventListener('abort', done))
        return [(signal.reason as { reason: string }).reason, await lease.release()]
      })
      expect(loss).toEqual(['force-released', 'lost'])
      expect(await forcing).toEqual([true, true])
    },
  )

  test.each([FIRST_RELEASE_PAIR, ...RELEASE_PAIRS])(
    '%s: the newer one takes over the locks that the older one has left',
    async (pair, ...roots) => {
      const url = server.url()
      const start = (root: string) => startWorker(url, { ...OPTIONS, prefix: pair }, { root })
      const older = await start(roots[0])
      const seat = await older.evaluate(async ({ locks }) => {
        const lease = await locks.acquire('seat', { detached: true, ttl: '1h', label: 'row 12' })
        void locks.acquire('seat')
        return { token: lease.token, fencingToken: Number(lease.fencingToken) }
      })
      const inspectSeat = (worker: Worker) =>
        worker.evaluate(async ({ locks }) => {
          const { holders, waiters } = (await locks.admin.inspect('seat'))!
          return { labels: holders.map(({ owner }) => owner.label), waiterCount: waiters.length }
        })
      await expect.poll(() => inspectSeat(older)).toMatchObject({ waiterCount: 1 })
      const fencingTokens = {
        seat: seat.fencingToken,
        released: await older.evaluate((context) => context.acquire('released')),
        crashed: await older.evaluate((context) => context.acquire('crashed', { ttl: '3s' })),
      }
      await older.evaluate((context) => context.release('released'))
      await older.kill()

      const newer = await start(roots[1])
      expect(await inspectSeat(newer)).toMatchObject({ labels: ['row 12'] })
      expect(await newer.evaluate((context) => context.tryAcquire('seat'))).toBe(false)
      const outcomes = await newer.evaluate(async ({ locks }, token) => {
        const { fencingToken } = await locks.renew('seat', token, '2h')
        return [Number(fencingToken), await locks.release('seat', token)]
      }, seat.token)
      expect(outcomes).toEqual([seat.fencingToken, true])
      for (const [lockName, earlier] of Object.entries(fencingTokens)) {
        const later = await newer.evaluate((context, each) => context.acquire(each), lockName)
        expect(later).toBeGreaterThan(earlier)
      }
    },
  )

  test.each([FIRST_RELEASE_PAIR, ...PAIRS])(
    '%s share the record of a job',
    async (pair, ...roots) => {
      const url = server.url()
      const versions = (await Promise.all(
        roots.map((root) => loadConnect(root)),
      )) as (typeof connecting)[]
      const clients = versions.map(({ connect }) => closeAfterTest(connect(url, { prefix: pair })))
      // The first call loads the backend, which Vitest must compile. That can outlast a request.
      for (const client of clients) await client.run('warm-up', { wait: '2m' }, () => {})
      for (const [writer, reader] of [clients, clients.toReversed()] as [Locks, Locks][]) {
        expect(await writer.job('report', DAILY, () => {}).run()).toMatchObject({ status: 'ran' })
        expect(await reader.job('report', DAILY, () => {}).run()).toMatchObject({ status: 'done' })
        await clients[1]!.admin.removeJob('report')
      }
    },
  )

  describe.each(IS_LONG ? PAIRS : RELEASE_PAIRS)('%s pass the conformance suite', (_, ...roots) => {
    const createFixture = async (): Promise<BackendFixture> => {
      const versions = (await Promise.all(
        roots.map((root) => loadConnect(root)),
      )) as (typeof connecting)[]
      const url = server.url()
      return createRealTimeFixture(() =>
        alternateVersions(versions.map(({ createBackendForUrl }) => createBackendForUrl(url))),
      )
    }
    const loadRuntime = async (root: string): Promise<runtime.Clocks> =>
      ((await load(root, 'runtime/runtime.ts')) as typeof runtime).realRuntime
    const serverClock = clocks[name]
    const clock = serverClock && {
      jump: (ms: number) => serverClock.jump(ms),
      loadClientClocks: () =>
        Promise.all([...new Set([...roots, currentVersion])].map(loadRuntime)),
    }
    describeConformance('when each request goes to the other one', createFixture, { clock })
  })

  test('a version that is two formats away is rejected, and the error names the one to install first', async () => {
    const url = server.url()
    const [distant, current] = [
      await startWorker(url, OPTIONS, { root: versionAfterNext }),
      await startWorker(url, OPTIONS),
    ]
    await distant.evaluate((context) => context.acquire('far'))
    await expect(current.evaluate((context) => context.tryAcquire('far'))).rejects.toMatchObject({
      code: 'INCOMPATIBLE_VERSION',
      message: expect.stringMatching(
        /format (\d+), .* format (\d+)\. .* first install the last version that writes format \2/,
      ) as string,
    })
    // The log of `file:` has one format for all locks.
    if (name === 'file') return
    await current.evaluate((context) => context.acquire('near'))
    const list = current.evaluate(async ({ locks }) => {
      const listed: [string, boolean][] = []
      for await (const info of locks.admin.list())
        listed.push([info.name, info.error === undefined])
      return listed
    })
    expect(Object.fromEntries(await list)).toMatchObject({ near: true, far: false })
  })
})

test('file: two distant versions that start a new log concurrently never both hold', async () => {
  const root = createTempDirectory()
  const distant = await startWorker('memory:', {}, { root: versionAfterNext })
  const workers = [distant, await startWorker('memory:'), await startWorker('memory:')]
  /** Returns whether the worker has acquired the lock. */
  const tryAcquire = (worker: Worker, url: string): Promise<boolean> =>
    worker.evaluate(async ({ holdfast, state }, url) => {
      // Without a grace, `close` does not wait for the lease's release.
      const locks = holdfast.connect(url, { grace: 0 })
      state.set('locks', locks)
      const lease = await locks.tryAcquire('a').catch((error: { code: string }) => {
        if (error.code !== 'INCOMPATIBLE_VERSION') throw error
      })
      return lease !== undefined
    }, url)
  const close = (worker: Worker): Promise<void> =>
    worker.evaluate(({ state }) => (state.get('locks') as Locks).close())
  const winners = new Set<number>()
  for (let round = 0; round < 100 * RUN_MULTIPLIER; round += 1) {
    const url = `file:${join(root, String(round))}`
    // The log has the format of one side, and no process uses it.
    const first = workers[round % 2]!
    expect(await tryAcquire(first, url)).toBe(true)
    await close(first)
    const results = await Promise.all(workers.map((worker) => tryAcquire(worker, url)))
    expect(results.filter((isHolder) => isHolder).length).toBeLessThanOrEqual(1)
    winners.add(results.indexOf(true))
    await Promise.all(workers.map(close))
  }
  expect(winners.size).toBeGreaterThan(1)
})

test('if the format has changed twice, the version to install first is one that reads the newest', () => {
  expect(versionError('it', 7, 5).message).toContain(
    'install the last version that writes format 6,',
  )
})

test('redis: the fields of the next version are preserved when this version promotes its request', async () => {
  const server = await RedisServer.start()
  const admin = new Redis(server.port)
  onTestFinished(async () => {
    await admin.quit()
    await server.end()
  })
  const [current, newer] = [
    await startWorker(server.url, OPTIONS),
    await startWorker(server.url, OPTIONS, { root: nextVersion }),
  ]
  await expectHandover(current, newer)
  const [stored] = await admin.hvalsBuffer('holdfast:{lock:a}:requests')
  expect(stored!.toString('latin1')).toMatch(/colour":"red/)
})

test('if a version that is two formats away requests the lock of holdfast run, the command ends in time, and says why', async () => {
  const server = await RedisServer.start()
  onTestFinished(() => server.end())
  const args = [
    'bin/holdfast.cjs',
    'run',
    'a',
    '--url',
    server.url,
    '--ttl',
    '6s',
    '--',
    'sleep',
    '60',
  ]
  const command = promisify(execFile)(process.execPath, args)
  const current = await startWorker(server.url, OPTIONS)
  await expect
    .poll(() =>
      current.evaluate(async ({ locks }) => (await locks.admin.inspect('a'))?.holders.length),
    )
    .toBe(1)
  const distant = await startWorker(server.url, OPTIONS, { root: versionAfterNext })
  const grant = distant.evaluate((context) => context.acquire('a'))
  await expect(command).rejects.toMatchObject({
    code: 79,
    stderr: expect.stringMatching(/in time \(.* has format \d/) as string,
  })
  await grant
})

/** `next` waits until `first` releases. */
async function expectHandover(first: Worker, next: Worker): Promise<void> {
  await first.evaluate((context) => context.acquire('a'))
  const grant = next.evaluate((context) => context.acquire('a'))
  await expect
    .poll(() =>
      first.evaluate(async ({ locks }) => (await locks.admin.inspect('a'))?.waiters.length),
    )
    .toBe(1)
  await first.evaluate((context) => context.release('a'))
  await grant
}

describe.skipIf(missing.has('postgres'))('the functions of PostgreSQL', () => {
  test('without permission to add its functions, the next version uses the old ones, and its fields are preserved', async () => {
    const server = await DatabaseServer.start(POSTGRES)
    const admin = new pg.Pool({ connectionString: postgresUrl(server.port) })
    onTestFinished(() => admin.end().then(() => server.end()))
    const current = await startWorker(postgresUrl(server.port), OPTIONS)
    // This creates the schema.
    await current.evaluate(({ locks }) => locks.admin.inspect('a'))
    await admin.query('CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA holdfast TO app')
    await admin.query('GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA holdfast TO app')
    const newer = await startWorker(postgresUrl(server.port, 'app'), OPTIONS, { root: nextVersion })
    await expectHandover(current, newer)
    const { rows } = await admin.query(
      'SELECT (head).extensions AS more FROM holdfast.names WHERE request_count > 0',
    )
    expect(rows).toEqual([{ more: { colour: 'red' } }])
    // The functions of both later versions are missing.
    const later = await startWorker(postgresUrl(server.port, 'app'), OPTIONS, {
      root: versionAfterNext,
    })
    await later.evaluate((context) => context.acquire('b'))
  })

  test('without a grant for the new functions, the next version uses the old ones', async () => {
    const server = await DatabaseServer.start(POSTGRES)
    const admin = new pg.Pool({ connectionString: postgresUrl(server.port) })
    onTestFinished(() => admin.end().then(() => server.end()))
    const current = await startWorker(postgresUrl(server.port), OPTIONS)
    await current.evaluate(({ locks }) => locks.admin.inspect('a'))
    await admin.query('CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA holdfast TO app')
    await admin.query('GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA holdfast TO app')
    const owner = await startWorker(postgresUrl(server.port), OPTIONS, { root: nextVersion })
    // This adds the new functions.
    await owner.evaluate(({ locks }) => locks.admin.inspect('a'))
    await expectHandover(
      current,
      await startWorker(postgresUrl(server.port, 'app'), OPTIONS, { root: nextVersion }),
    )
  })

  test.each([FIRST_RELEASE_PAIR, ...PAIRS])(
    '%s: the newer one keeps the functions of the older one as they are',
    async (_, older, newer) => {
      const [olderResult, newerResult] = await Promise.all([older, newer].map(readSqlFunctions))
      for (const [name, text] of olderResult!) expect(newerResult!.get(name)).toBe(text)
    },
  )
})

const name = fc.constantFrom('a', 'b')
const refArbitrary = fc.record({ name, ownerToken: fc.constantFrom('1', '2', '3', '4') })
const durationArbitrary = fc.constantFrom(0, 10, 30, 100, 300)
const instance = fc.constantFrom('x', 'y')
/** The wall clock when the log begins. */
const LOG_STARTED_AT = 1e12
type OpArbitrary<V extends LogOp['op']> = fc.Arbitrary<Extract<LogOp, { readonly op: V }>>
/**
 * A new command belongs here as well: older versions skip it, and must still agree on all other
 * results.
 */
const OP_ARBITRARIES: { readonly [V in Exclude<LogOp['op'], 'seal'>]: OpArbitrary<V> } = {
  acquire: fc
    .record({
      weight: fc.constantFrom(1, 2),
      ttlMs: durationArbitrary,
      waiterTtlMs: durationArbitrary,
      blocking: fc.boolean(),
    })
    .chain((terms) =>
      refArbitrary.map(
        (ref) => ({ op: 'acquire', request: { ...ref, capacity: 2, ...terms } }) as const,
      ),
    ),
  renew: fc.record({ op: fc.constant('renew'), ref: refArbitrary, ttlMs: durationArbitrary }),
  release: fc.record({
    op: fc.constant('release'),
    ref: refArbitrary,
    retainMs: durationArbitrary,
    tombstone: fc.boolean(),
  }),
  // Often the fencing token of the first request.
  forceRelease: durationArbitrary.chain((passMs) =>
    fc.record({
      op: fc.constant('forceRelease'),
      name,
      fencingToken: fc.constant((LOG_STARTED_AT + passMs) * 1000),
    }),
  ),
  removeOwner: fc.record({ op: fc.constant('removeOwner'), instance }),
  setHasChildren: fc.record({ op: fc.constant('setHasChildren'), hasChildren: fc.boolean() }),
  setProcessRecord: fc.record({ op: fc.constant('setProcessRecord') }),
  removeOrphans: fc.record({ op: fc.constant('removeOrphans'), instance }),
  requirePipes: fc.record({ op: fc.constant('requirePipes') }),
  reserveTokens: fc.record({ op: fc.constant('reserveTokens'), fencingToken: fc.constant(1) }),
}
const op = fc.oneof(...Object.values<fc.Arbitrary<LogOp>>(OP_ARBITRARIES))
const lines = fc.array(
  fc.record({
    instance,
    advanceMs: durationArbitrary,
    ops: fc.array(op, { minLength: 1, maxLength: 3 }),
  }),
)

test.each([FIRST_RELEASE_PAIR, ...RELEASE_PAIRS])(
  'file: %s compute the same results from a log, each by its own rules',
  async (_, ...roots) => {
    const replicas = await Promise.all(
      roots.map(
        async (root) =>
          (await load(root, 'backends/file/replica.ts')) as { Replica: typeof Replica },
      ),
    )
    await fc.assert(
      fc.property(lines, (log) => {
        const [olderResult, newerResult] = replicas.map((module) => {
          const replica = new module.Replica()
          let elapsedMs = 0
          return log.flatMap(({ advanceMs, ...line }) => {
            elapsedMs += advanceMs
            return replica.apply({
              ...line,
              now: { monotonicMs: 1000 + elapsedMs, wallMs: LOG_STARTED_AT + elapsedMs },
            })
          })
        })
        const commonResults = newerResult!.map((result, index) =>
          olderResult![index] === undefined ? undefined : result,
        )
        expect(commonResults).toEqual(olderResult)
      }),
      { numRuns: 1000 * RUN_MULTIPLIER },
    )
  },
)

test('file, mysql, mongodb: this version keeps the fields that a later one has added, wherever they are', () => {
  const replica = new Replica()
  const request = {
    name: 'a',
    ownerToken: '1',
    weight: 1,
    capacity: 1,
    ttlMs: 1000,
    waiterTtlMs: 1000,
    blocking: true,
  }
  const now = { monotonicMs: 1, wallMs: 1 }
  replica.apply({ instance: 'x', now, ops: [{ op: 'acquire', request }] })
  replica.apply({
    instance: 'x',
    now,
    ops: [{ op: 'release', ref: { name: 'b', ownerToken: '2' }, retainMs: 0, tombstone: true }],
  })
  const addUnknownField = (_: string, value: unknown): unknown =>
    typeof value === 'object' && value !== null && !Array.isArray(value)
      ? { ...value, colour: 'red' }
      : value
  const state = JSON.parse(JSON.stringify(replica.dump()), addUnknownField) as ReplicaState
  expect(new Replica(state).dump()).toEqual(state)
})

test.each([...releases, ['the next version', nextVersion] as const])(
  'one process has this version and %s, and each knows under which of its locks a function runs',
  async (_, root) => {
    const [current, newer] = await Promise.all([currentVersion, root].map(connectVersion))
    for (const [outer, inner] of [
      [current!, newer!],
      [newer!, current!],
    ] as const) {
      const names = outer.run('outer', () =>
        inner.run('inner', () => [outer, inner].map((locks) => (locks.current() as Lease).name)),
      )
      expect(await names).toEqual(['outer', 'inner'])
    }
    await Promise.all([current!.close(), newer!.close()])
  },
)

async function connectVersion(root: string): Promise<Locks> {
  const { connect } = (await load(root, 'index.ts')) as { connect: (backend: unknown) => Locks }
  const { memoryBackend } = (await load(root, 'testing/index.ts')) as {
    memoryBackend: () => unknown
  }
  return connect(memoryBackend())
}

async function readSqlFunctions(root: string): Promise<ReadonlyMap<string, string>> {
  const { schema } = (await load(root, 'backends/postgres/schema.ts')) as { schema: () => string }
  const parts = schema().split('CREATE OR REPLACE FUNCTION ').slice(1)
  return new Map(
    parts.map((part) => [/^[^(]+/.exec(part)![0], part.slice(0, part.lastIndexOf('$$'))]),
  )
}
