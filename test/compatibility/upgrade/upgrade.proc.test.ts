/**
 * Two versions of holdfast work in one queue: the last release beside the present version, and that one beside the next, which is planted.
 *
 * `npm run test:upgrade` tries all servers, and six replicas that are replaced one by one. `npm run test:upgrade COMMIT` takes that commit
 * for the last release.
 */
import { execFile } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import fc from 'fast-check'
import { Redis } from 'ioredis'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import type { LogOp } from '../../../src/backends/file/log-line.ts'
import type { ReplicaState } from '../../../src/backends/file/replica.ts'
import { Replica } from '../../../src/backends/file/replica.ts'
import type { Backend, Command } from '../../../src/contract.ts'
import { versionError } from '../../../src/backends/shared/errors.ts'
import type { Lease, Locks } from '../../../src/index.ts'
import type { BackendFixture } from '../../../src/testing/index.ts'
import { describeConformance, createRealTimeFixture } from '../../conformance/helpers/suite.ts'
import type * as connecting from '../../../src/connect.ts'
import {
  DatabaseServer,
  MARIADB,
  MONGODB,
  POSTGRES,
  SYNCED_POSTGRES,
} from '../../../harness/servers/database.ts'
import { IS_LONG, RUN_MULTIPLIER } from '../../helpers/settings.ts'
import { Etcd } from '../../../harness/servers/etcd.ts'
import { closeAfterTest } from '../../helpers/cleanup.ts'
import { DAILY } from '../../helpers/jobs.ts'
import { startMariadb } from '../../../harness/servers/mariadb.ts'
import { RedisServer } from '../../../harness/servers/redis.ts'
import type { Worker } from '../../helpers/workers.ts'
import { startWorker, createTempDirectory } from '../../helpers/workers.ts'
import { AFTER_NEXT, NEXT } from './next.ts'
import { before, planted } from './versions.ts'

const last = before()
const present = fileURLToPath(new URL('../../..', import.meta.url))
const next = planted('next', NEXT)
const afterNext = planted('after next', AFTER_NEXT)

type Pair = readonly [older: string, newer: string]
const PAIRS: readonly (readonly [what: string, ...Pair])[] = [
  ['the last release and the present version', last, present],
  ['the present version and the next one', present, next],
  ['the next version and the one after it, which writes another format', next, afterNext],
]

interface Server {
  /** Each call may lead to another store. */
  readonly url: () => string
  readonly end: () => unknown
}

const postgresUrl = (port: number, user = 'test'): string =>
  `postgres://${user}@127.0.0.1:${port}/postgres`

/** In full: replicas are replaced one by one, in each pair. */
const FULL: Readonly<Record<string, () => Promise<Server>>> = {
  redis: async () => {
    const server = await RedisServer.start()
    return { url: () => server.url, end: () => server.end() }
  },
  postgres: async () => {
    const server = await DatabaseServer.start(SYNCED_POSTGRES)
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
const SHORT: typeof FULL = {
  mysql: async () => {
    const { server, url } = await startMariadb()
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

/** Waiters get the lock in the order in which they came. Each one gives it to a program of the other version. */
async function takeTurns(workers: readonly Worker[]): Promise<void> {
  const [first, ...others] = workers as [Worker, ...Worker[]]
  const fencingTokens = [await first.evaluate((stage) => stage.acquire('turns'))]
  const order: number[] = []
  const turns: Promise<unknown>[] = []
  for (const [index, worker] of others.entries()) {
    const turn = worker.evaluate((stage) => stage.acquire('turns'))
    turns.push(
      turn.then((fencingToken) => void (order.push(index), fencingTokens.push(fencingToken))),
    )
    const waiting = (): Promise<number | undefined> =>
      first.evaluate(async ({ locks }) => (await locks.inspect('turns'))?.waiters.length)
    await expect.poll(waiting).toBe(index + 1)
  }
  for (const [index, worker] of workers.entries()) {
    await worker.evaluate((stage) => stage.release('turns'))
    await turns[index]
  }
  expect(order).toEqual([...others.keys()])
  expect(fencingTokens).toEqual([...new Set(fencingTokens)].toSorted((one, other) => one - other))
}

/** One program evicts the holder, which is told so. Another holder is killed, and its lock is free when its lease has ended. */
async function lose(holder: Worker, other: Worker): Promise<void> {
  await holder.evaluate((stage) => stage.acquire('evicted'))
  await other.evaluate(async ({ locks }) =>
    locks.forceRelease('evicted', (await locks.inspect('evicted'))!.holders[0]!.fencingToken),
  )
  const reason = holder.evaluate(async ({ leases }) => {
    const { signal } = leases.get('evicted')!
    if (!signal.aborted) await new Promise((resolve) => signal.addEventListener('abort', resolve))
    return (signal.reason as { reason: string }).reason
  })
  expect(await reason).toBe('force-released')
  const fencingToken = await holder.evaluate((stage) => stage.acquire('killed', { ttl: '3s' }))
  const later = other.evaluate((stage) => stage.acquire('killed'))
  await holder.kill()
  expect(await later).toBeGreaterThan(fencingToken)
  await other.evaluate((stage) => stage.release('killed'))
}

/** A rolling deploy, and the way back. Only the lock protects the counter. */
async function deploy(url: string, [older, newer]: Pair, count: number): Promise<void> {
  const counter = join(createTempDirectory(), 'counter')
  writeFileSync(counter, '0'.padStart(12))
  let sum = 0
  const start = async (root: string): Promise<() => Promise<void>> => {
    const worker = await startWorker(url, OPTIONS, { root })
    const work = worker.evaluate(
      (stage, file) => stage.runCriticalSections({ name: 'counter', counterFile: file }),
      counter,
    )
    return async () => {
      await worker.evaluate((stage) => void (stage.shouldStop = true))
      const done = await work
      sum += done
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

/** Asks two versions in turn. But a join is sent again only by the process that has sent it before. */
function inTurn(versions: readonly Backend[]): Backend {
  const joins = new Map<string, Backend>()
  let turn = 0
  const next = (): Backend => versions[(turn += 1) % versions.length]!
  return {
    kind: 'two versions',
    execute(commands) {
      const [first] = commands as readonly Command[]
      const id = first?.op === 'acquire' ? first.request.ownerToken : ''
      const version = joins.get(id) ?? next()
      if (id !== '') joins.set(id, version)
      return version.execute(commands)
    },
    subscribe(hear) {
      const ends = versions.map((each) => each.subscribe(hear))
      return () => ends.forEach((end) => end())
    },
    list: (...words) => next().list(...words),
    diagnose: () => next().diagnose(),
    close: async () => void (await Promise.all(versions.map((each) => each.close()))),
  }
}

const servers = Object.entries(IS_LONG ? { ...FULL, ...SHORT } : FULL).filter(
  ([name]) => !missing.has(name),
)

describe.each(servers)('%s', (name, start) => {
  let server: Server
  beforeAll(async () => void (server = await start()))
  afterAll(() => server.end())

  test.each(IS_LONG ? PAIRS : PAIRS.slice(0, 2))(
    '%s work in one queue',
    async (_, older, newer) => {
      const url = server.url()
      const roots = [older, newer, older, newer]
      const workers = await Promise.all(roots.map((root) => startWorker(url, OPTIONS, { root })))
      await takeTurns(workers)
      await lose(workers[0]!, workers[1]!)
      await lose(workers[3]!, workers[2]!)
      if (name in FULL) await deploy(url, [older, newer], IS_LONG ? 6 : 2)
    },
  )

  test.each(PAIRS)('%s share the record of a job', async (pair, ...roots) => {
    const url = server.url()
    const versions = (await Promise.all(
      roots.map((root) => load(root, 'connect.ts')),
    )) as (typeof connecting)[]
    const clients = versions.map(({ connect }) => closeAfterTest(connect(url, { prefix: pair })))
    for (const [writer, reader] of [clients, clients.toReversed()] as [Locks, Locks][]) {
      expect(await writer.job('report', DAILY, () => {}).run()).toMatchObject({ status: 'ran' })
      expect(await reader.job('report', DAILY, () => {}).run()).toMatchObject({ status: 'done' })
      expect(await reader.resetJob('report')).toBe(true)
    }
  })

  describe.each(IS_LONG ? PAIRS : PAIRS.slice(0, 1))('%s keep each promise', (_, ...roots) => {
    const open = async (): Promise<BackendFixture> => {
      const versions = (await Promise.all(
        roots.map((root) => load(root, 'connect.ts')),
      )) as (typeof connecting)[]
      const url = server.url()
      return createRealTimeFixture(() =>
        inTurn(versions.map(({ createBackendForUrl }) => createBackendForUrl(url))),
      )
    }
    // etcd counts leases in seconds, and ends them late.
    describeConformance(
      'when each request goes to the other one',
      open,
      name === 'etcd' ? { ttlMs: 4000 } : {},
    )
  })

  test('a version that is two steps away is refused, and told which one to install first', async () => {
    const url = server.url()
    const [far, here] = [
      await startWorker(url, OPTIONS, { root: afterNext }),
      await startWorker(url, OPTIONS),
    ]
    await far.evaluate((stage) => stage.acquire('far'))
    await expect(here.evaluate((stage) => stage.tryAcquire('far'))).rejects.toMatchObject({
      code: 'INCOMPATIBLE_VERSION',
      message: expect.stringMatching(
        /format (\d+), .* format (\d+)\. .* first install the last version that writes format \2/,
      ) as string,
    })
    // The log of `file:` has one format for all locks.
    if (name === 'file') return
    await here.evaluate((stage) => stage.acquire('near'))
    const list = here.evaluate(async ({ locks }) => {
      const seen: [string, boolean][] = []
      for await (const each of locks.list()) seen.push([each.name, each.error === undefined])
      return seen
    })
    expect(Object.fromEntries(await list)).toMatchObject({ near: true, far: false })
  })
})

test('file: two versions that are far apart begin a new log at the same moment, and never hold at once', async () => {
  const root = createTempDirectory()
  const far = await startWorker('memory:', {}, { root: afterNext })
  const workers = [far, await startWorker('memory:'), await startWorker('memory:')]
  /** Returns whether it holds. */
  const tries = (worker: Worker, url: string): Promise<boolean> =>
    worker.evaluate(async ({ holdfast, state }, url) => {
      const locks = holdfast.connect(url)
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
    // The log has the format of one side, and nobody uses it.
    const first = workers[round % 2]!
    expect(await tries(first, url)).toBe(true)
    await close(first)
    const answers = await Promise.all(workers.map((worker) => tries(worker, url)))
    expect(answers.filter((holds) => holds).length).toBeLessThanOrEqual(1)
    winners.add(answers.indexOf(true))
    await Promise.all(workers.map(close))
  }
  expect(winners.size).toBeGreaterThan(1)
})

test('if the format has changed twice, the version to install first is one that reads the newest', () => {
  expect(versionError('it', 7, 5).message).toContain(
    'install the last version that writes format 6,',
  )
})

test('redis: the fields of the next version stay when this version lets its entry hold', async () => {
  const server = await RedisServer.start()
  const admin = new Redis(server.port)
  onTestFinished(async () => {
    await admin.quit()
    await server.end()
  })
  const [here, there] = [
    await startWorker(server.url, OPTIONS),
    await startWorker(server.url, OPTIONS, { root: next }),
  ]
  await takeOver(here, there)
  const [place] = await admin.hvalsBuffer('holdfast:{lock:a}:requests')
  expect(place!.toString('latin1')).toMatch(/colour":"red/)
})

test('if a version that is two steps away asks for the lock of a command, that one ends in time, and says why', async () => {
  const server = await RedisServer.start()
  onTestFinished(() => server.end())
  const words = [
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
  const command = promisify(execFile)(process.execPath, words)
  const here = await startWorker(server.url, OPTIONS)
  await expect
    .poll(() => here.evaluate(async ({ locks }) => (await locks.inspect('a'))?.holders.length))
    .toBe(1)
  const far = await startWorker(server.url, OPTIONS, { root: afterNext })
  const turn = far.evaluate((stage) => stage.acquire('a'))
  await expect(command).rejects.toMatchObject({
    code: 79,
    stderr: expect.stringMatching(/in time \(.* has format \d/) as string,
  })
  await turn
})

/** `next` waits until `first` releases. */
async function takeOver(first: Worker, next: Worker): Promise<void> {
  await first.evaluate((stage) => stage.acquire('a'))
  const turn = next.evaluate((stage) => stage.acquire('a'))
  await expect
    .poll(() => first.evaluate(async ({ locks }) => (await locks.inspect('a'))?.waiters.length))
    .toBe(1)
  await first.evaluate((stage) => stage.release('a'))
  await turn
}

describe.skipIf(missing.has('postgres'))('the functions of PostgreSQL', () => {
  test('without the right to add its functions, the next version uses the old ones, and its fields stay', async () => {
    const server = await DatabaseServer.start(POSTGRES)
    const admin = new pg.Pool({ connectionString: postgresUrl(server.port) })
    onTestFinished(() => admin.end().then(() => server.end()))
    const here = await startWorker(postgresUrl(server.port), OPTIONS)
    // This makes the schema.
    await here.evaluate(({ locks }) => locks.inspect('a'))
    await admin.query('CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA holdfast TO app')
    const there = await startWorker(postgresUrl(server.port, 'app'), OPTIONS, { root: next })
    await takeOver(here, there)
    const { rows } = await admin.query(
      'SELECT (head).extensions AS more FROM holdfast.names WHERE request_count > 0',
    )
    expect(rows).toEqual([{ more: { colour: 'red' } }])
    // Nobody has added functions for two versions.
    const later = await startWorker(postgresUrl(server.port, 'app'), OPTIONS, { root: afterNext })
    await later.evaluate((stage) => stage.acquire('b'))
  })

  test('if nobody has granted the new functions, the next version uses the old ones', async () => {
    const server = await DatabaseServer.start(POSTGRES)
    const admin = new pg.Pool({ connectionString: postgresUrl(server.port) })
    onTestFinished(() => admin.end().then(() => server.end()))
    await admin.query('ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC')
    const here = await startWorker(postgresUrl(server.port), OPTIONS)
    await here.evaluate(({ locks }) => locks.inspect('a'))
    await admin.query('CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA holdfast TO app')
    await admin.query('GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA holdfast TO app')
    const owner = await startWorker(postgresUrl(server.port), OPTIONS, { root: next })
    // This adds the new functions.
    await owner.evaluate(({ locks }) => locks.inspect('a'))
    await takeOver(
      here,
      await startWorker(postgresUrl(server.port, 'app'), OPTIONS, { root: next }),
    )
  })

  test.each(PAIRS)(
    '%s: the newer one keeps the functions of the older one as they are',
    async (_, older, newer) => {
      const [old, now] = await Promise.all([older, newer].map(functionsOf))
      for (const [name, text] of old!) expect(now!.get(name)).toBe(text)
    },
  )
})

const name = fc.constantFrom('a', 'b')
const claim = fc.record({ name, ownerToken: fc.constantFrom('1', '2', '3', '4') })
const ms = fc.constantFrom(0, 10, 30, 100, 300)
const instance = fc.constantFrom('x', 'y')
/** The wall clock when the log begins. */
const BEGAN_AT = 1e12
type Written<V extends LogOp['op']> = fc.Arbitrary<Extract<LogOp, { readonly op: V }>>
/** A new command belongs here as well: older versions skip it, and must still agree on all other answers. */
const VERBS: { readonly [V in Exclude<LogOp['op'], 'seal'>]: Written<V> } = {
  acquire: fc
    .record({ weight: fc.constantFrom(1, 2), ttlMs: ms, waiterTtlMs: ms, blocking: fc.boolean() })
    .chain((terms) =>
      claim.map(
        (each) => ({ op: 'acquire', request: { ...each, capacity: 2, ...terms } }) as const,
      ),
    ),
  renew: fc.record({ op: fc.constant('renew'), ref: claim, ttlMs: ms }),
  release: fc.record({
    op: fc.constant('release'),
    ref: claim,
    retainMs: ms,
    tombstone: fc.boolean(),
  }),
  // Often the fence of the first entry.
  forceRelease: ms.chain((passMs) =>
    fc.record({
      op: fc.constant('forceRelease'),
      name,
      fencingToken: fc.constant((BEGAN_AT + passMs) * 1000),
    }),
  ),
  removeOwner: fc.record({ op: fc.constant('removeOwner'), instance }),
  setHasChildren: fc.record({ op: fc.constant('setHasChildren'), hasChildren: fc.boolean() }),
  setProcessRecord: fc.record({ op: fc.constant('setProcessRecord') }),
  removeOrphans: fc.record({ op: fc.constant('removeOrphans'), instance }),
  requirePipes: fc.record({ op: fc.constant('requirePipes') }),
  reserveTokens: fc.record({ op: fc.constant('reserveTokens'), fencingToken: fc.constant(1) }),
}
const op = fc.oneof(...Object.values<fc.Arbitrary<LogOp>>(VERBS))
const lines = fc.array(
  fc.record({ instance, passMs: ms, ops: fc.array(op, { minLength: 1, maxLength: 3 }) }),
)

test('file: the last release and this version read the same answers in a log, because each goes by its own rules', async () => {
  const replicas = await Promise.all(
    [last, present].map(
      async (root) => (await load(root, 'backends/file/replica.ts')) as { Replica: typeof Replica },
    ),
  )
  fc.assert(
    fc.property(lines, (log) => {
      const [old, now] = replicas.map((module) => {
        const replica = new module.Replica()
        let passedMs = 0
        return log.flatMap(({ passMs, ...line }) => {
          passedMs += passMs
          return replica.apply({
            ...line,
            now: { monotonicMs: 1000 + passedMs, wallMs: BEGAN_AT + passedMs },
          })
        })
      })
      const known = now!.map((answer, index) => (old![index] === undefined ? undefined : answer))
      expect(known).toEqual(old)
    }),
    { numRuns: 1000 * RUN_MULTIPLIER },
  )
})

test('file, mysql, mongodb: this version keeps the fields that a later one has added, wherever they are', () => {
  const replica = new Replica()
  const entry = {
    name: 'a',
    ownerToken: '1',
    weight: 1,
    capacity: 1,
    ttlMs: 1000,
    waiterTtlMs: 1000,
    blocking: true,
  }
  const now = { monotonicMs: 1, wallMs: 1 }
  replica.apply({ instance: 'x', now, ops: [{ op: 'acquire', request: entry }] })
  replica.apply({
    instance: 'x',
    now,
    ops: [{ op: 'release', ref: { name: 'b', ownerToken: '2' }, retainMs: 0, tombstone: true }],
  })
  const painted = (_: string, value: unknown): unknown =>
    typeof value === 'object' && value !== null && !Array.isArray(value)
      ? { ...value, colour: 'red' }
      : value
  const state = JSON.parse(JSON.stringify(replica.dump()), painted) as ReplicaState
  expect(new Replica(state).dump()).toEqual(state)
})

test.each([
  ['the last release', last],
  ['the next version', next],
])(
  'one process has this version and %s, and each knows under which of its locks a function runs',
  async (_, root) => {
    const [here, there] = await Promise.all([present, root].map(open))
    for (const [outer, inner] of [
      [here!, there!],
      [there!, here!],
    ] as const) {
      const names = outer.run('outer', () =>
        inner.run('inner', () => [outer, inner].map((locks) => (locks.current() as Lease).name)),
      )
      expect(await names).toEqual(['outer', 'inner'])
    }
    await Promise.all([here!.close(), there!.close()])
  },
)

async function open(root: string): Promise<Locks> {
  const { connect } = (await load(root, 'index.ts')) as { connect: (backend: unknown) => Locks }
  const { memoryBackend } = (await load(root, 'testing/index.ts')) as {
    memoryBackend: () => unknown
  }
  return connect(memoryBackend())
}

async function functionsOf(root: string): Promise<ReadonlyMap<string, string>> {
  const { schema } = (await load(root, 'backends/postgres/schema.ts')) as { schema: () => string }
  const parts = schema().split('CREATE OR REPLACE FUNCTION ').slice(1)
  return new Map(
    parts.map((part) => [/^[^(]+/.exec(part)![0], part.slice(0, part.lastIndexOf('$$'))]),
  )
}

function load(root: string, file: string): Promise<object> {
  return import(pathToFileURL(join(root, 'src', file)).href) as Promise<object>
}
