/** What each public method does if it is called while its server restarts. */

import { readFileSync } from 'node:fs'
import { expect, test, vi } from 'vitest'
import type { Locks } from '../../../src/index.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { DAILY } from '../../harness/helpers/jobs.ts'
import { DatabaseServer, POSTGRES } from '../../harness/servers/database.ts'
import { Etcd } from '../../harness/servers/etcd.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

interface Context {
  /** A connected client, with a prefix of its own. */
  readonly locks: Locks
  /** Another client with that prefix. */
  readonly peer: Locks
  /** Resolves when the server has stopped. */
  readonly outage: () => Promise<void>
}

/** A row prepares its call, awaits `outage`, and makes the call. It returns whether all went well. */
type Row = readonly [
  method: string,
  behavior: 'rides it out' | 'fails fast',
  (context: Context) => Promise<unknown>,
]

const DETACHED = { detached: true, ttl: '1h' } as const
const succeed = (): boolean => true

/** Creates a row's function from its steps before and during the outage. */
const after =
  <T>(
    prepare: (locks: Locks) => T,
    call: (locks: Locks, prepared: Awaited<T>, peer: Locks) => unknown,
  ): Row[2] =>
  async ({ locks, peer, outage }) => {
    const prepared = await prepare(locks)
    await outage()
    return call(locks, prepared, peer)
  }
const just = (call: (locks: Locks) => unknown): Row[2] => after(succeed, call)

const hold = (locks: Locks) => locks.acquire('a')
const holdDetached = (locks: Locks) => locks.acquire('a', DETACHED)
const elect = (locks: Locks) => locks.election('a').acquire()
const createJob = (locks: Locks) => locks.job('a', DAILY, succeed)
const runJob = async (locks: Locks) => (await createJob(locks).run()).status
const hasOne = async (items: AsyncIterable<unknown>) => (await Array.fromAsync(items)).length === 1
const campaign = (locks: Locks) =>
  new Promise<{ stop(): Promise<void> }>((resolve) => {
    const candidate = locks.election('a').campaign({ onStartedLeading: () => resolve(candidate) })
  })

const ROWS: readonly Row[] = [
  ['Locks.run', 'rides it out', just((locks) => locks.run('a', succeed))],
  ['Locks.run of several names', 'rides it out', just((locks) => locks.run(['a', 'b'], succeed))],
  ['Locks.acquire', 'rides it out', just(hold)],
  ['Locks.acquire of a detached lease', 'rides it out', just(holdDetached)],
  ['Locks.tryRun', 'fails fast', just((locks) => locks.tryRun('a', succeed))],
  ['Locks.tryAcquire', 'fails fast', just((locks) => locks.tryAcquire('a'))],
  [
    'Locks.tryAcquire of several names',
    'fails fast',
    just((locks) => locks.tryAcquire(['a', 'b', 'c'])),
  ],
  [
    'Locks.renew',
    'rides it out',
    after(holdDetached, (locks, { token }) => locks.renew('a', token, '2h')),
  ],
  [
    'Locks.release',
    'rides it out',
    after(holdDetached, (locks, { token }) => locks.release('a', token)),
  ],
  ['Locks.ping', 'fails fast', just((locks) => locks.ping({ timeout: '1h' }))],
  [
    'Locks.close',
    'rides it out',
    after(hold, (locks, _, peer) => locks.close().then(() => hold(peer))),
  ],
  [
    'Locks.[Symbol.asyncDispose]',
    'rides it out',
    after(hold, (locks, _, peer) => locks[Symbol.asyncDispose]().then(() => hold(peer))),
  ],
  ['Lockable.run', 'rides it out', just((locks) => locks.semaphore('a', 2).run(succeed))],
  [
    'Lockable.acquire',
    'rides it out',
    just((locks) => locks.readWriteLock('a').readLock().acquire()),
  ],
  ['Lockable.tryRun', 'fails fast', just((locks) => locks.mutex('a').tryRun(succeed))],
  ['Lockable.tryAcquire', 'fails fast', just((locks) => locks.election('a').tryAcquire())],
  ['BaseLease.renew', 'rides it out', after(hold, (_, lease) => lease.renew().then(succeed))],
  [
    'BaseLease.release',
    'rides it out',
    after(hold, (locks, lease) => lease.release().then(() => hold(locks))),
  ],
  [
    'Lease.on',
    'rides it out',
    after(hold, (_, lease, peer) => {
      lease.on('release-requested', () => void lease.release())
      return peer.admin.requestRelease('a', { wait: '2m' })
    }),
  ],
  ['Election.campaign', 'rides it out', just(campaign)],
  ['Election.leader', 'rides it out', after(elect, (locks) => locks.election('a').leader())],
  [
    'Election.observe',
    'rides it out',
    after(elect, async (locks) => (await locks.election('a').observe().next()).value),
  ],
  [
    'Candidate.stop',
    'rides it out',
    after(campaign, (locks, candidate) => candidate.stop().then(() => elect(locks))),
  ],
  ['Job.run', 'rides it out', just(async (locks) => (await runJob(locks)) === 'ran')],
  ['Job.run with a wait of 0', 'fails fast', just((locks) => createJob(locks).run({ wait: 0 }))],
  [
    'Job.start',
    'rides it out',
    just((locks) => new Promise((ran) => locks.job('a', { cron: '@every 2s' }, ran).start())),
  ],
  [
    'Job.stop',
    'fails fast',
    just((locks) => {
      const job = createJob(locks).start()
      return Promise.all([job.run(), job.stop()])
    }),
  ],
  ['Admin.inspect', 'rides it out', after(hold, ({ admin }) => admin.inspect('a'))],
  ['Admin.list', 'rides it out', after(hold, ({ admin }) => hasOne(admin.list()))],
  [
    'Admin.requestRelease',
    'rides it out',
    just(({ admin }) => admin.requestRelease('a', { wait: '2m' })),
  ],
  [
    'Admin.forceRelease',
    'rides it out',
    after(hold, ({ admin }, lease) => admin.forceRelease('a', lease.fencingToken)),
  ],
  ['Admin.inspectJob', 'rides it out', after(runJob, ({ admin }) => admin.inspectJob('a'))],
  [
    'Admin.listJobs',
    'rides it out',
    just((locks) => createJob(locks).start() && hasOne(locks.admin.listJobs())),
  ],
  ['Admin.pauseJob', 'rides it out', after(runJob, ({ admin }) => admin.pauseJob('a'))],
  [
    'Admin.resumeJob',
    'rides it out',
    after(
      (locks) => runJob(locks).then(() => locks.admin.pauseJob('a')),
      ({ admin }) => admin.resumeJob('a'),
    ),
  ],
  [
    'Admin.triggerJob',
    'rides it out',
    after(runJob, async (locks) => {
      await locks.admin.triggerJob('a')
      return (await runJob(locks)) === 'ran' && (await runJob(locks)) === 'done'
    }),
  ],
  [
    'Admin.removeJob',
    'rides it out',
    after(runJob, ({ admin }) =>
      admin.removeJob('a').then(async () => !(await admin.inspectJob('a'))),
    ),
  ],
  [
    'Admin.diagnose',
    'fails fast',
    just(async ({ admin }) => {
      // Some backends reject, and others report the outage as a finding.
      const isDown = (await admin.diagnose()).some(({ check }) => check === 'availability')
      return !isDown || Promise.reject({ code: 'UNAVAILABLE' })
    }),
  ],
]

const WITHOUT_SERVER = [
  ...['mutex', 'readWriteLock', 'semaphore', 'election', 'job', 'current'].map(
    (name) => `Locks.${name}`,
  ),
  'ReadWriteLock.readLock',
  'ReadWriteLock.writeLock',
  'BaseLease.assertHeld',
  'HoldfastError.toJSON',
  'OwnerInfo.toString',
  'CampaignOptions.onStartedLeading',
  'Logger.warn',
  'Logger.debug',
]

test('every public method has a row, or contacts no server', () => {
  const [, api = ''] =
    /^== holdfast$(.*?)^== /ms.exec(readFileSync('test/public-api.txt', 'utf8')) ?? []
  const methods = [...api.matchAll(/^(?:class|interface) (\w+)(.*?)^\}/gms)].flatMap(
    ([, owner, body = '']) =>
      [...body.matchAll(/^ {4}(?:readonly )?(?!constructor)([\w.[\]]+)(?:: )?[<(]/gm)].map(
        ([, name]) => `${owner}.${name}`,
      ),
  )
  const covered = [...ROWS.map(([method]) => method.split(' ')[0]), ...WITHOUT_SERVER]
  // The members of a backend are internal.
  expect(new Set(methods.filter((method) => !method.startsWith('Backend.')))).toEqual(
    new Set(covered),
  )
})

const SERVERS = {
  async redis() {
    const server = closeAfterTest(await RedisServer.start('--appendonly', 'yes'))
    return { url: server.url, stop: () => server.kill('SIGTERM'), start: () => server.start() }
  },
  async etcd() {
    const member = closeAfterTest(await Etcd.start()).members[0]!
    return {
      url: `etcd://127.0.0.1:${member.port}`,
      stop: () => member.kill('SIGTERM'),
      start: async () => member.launch(),
    }
  },
  async postgres() {
    const server = closeAfterTest(await DatabaseServer.start(POSTGRES))
    return {
      url: `postgres://test@127.0.0.1:${server.port}/postgres`,
      stop: () => server.stop('SIGINT'),
      start: () => server.restart(),
    }
  },
}

test.for(Object.entries(SERVERS))(
  '%s: each method does what its row says',
  async ([kind, startServer], { skip }) => {
    skip(kind === 'postgres' && DatabaseServer.isMissing(POSTGRES))
    const server = await startServer()
    const waitingRows: (() => void)[] = []
    const outage = (): Promise<void> => new Promise((resume) => waitingRows.push(resume))
    const outcomes: Record<string, unknown> = {}
    const refused = new Set<string>()
    let isDown = false
    const calls = ROWS.map(async ([method, , call], index) => {
      const debug = (line: string): unknown => /could not connect/.test(line) && refused.add(method)
      // A restart may take long on a busy machine. `retrier.test.ts` checks the default of 5 s.
      const options = {
        prefix: `${index}:`,
        ttl: '1h',
        requestTimeoutMs: 120_000,
        logger: { warn() {}, debug },
      } as const
      const open = (): Locks => closeAfterTest(connect(server.url, options))
      const locks = open()
      await locks.run('warm-up', succeed)
      outcomes[method] = await call({ locks, peer: open(), outage }).then(
        (isRight) => (isRight ? 'rides it out' : 'has a wrong result'),
        (error: { code?: string }) =>
          isDown && error.code === 'UNAVAILABLE' ? 'fails fast' : error,
      )
    })
    await vi.waitUntil(() => waitingRows.length === ROWS.length, 120_000)
    await server.stop()
    isDown = true
    refused.clear()
    for (const resume of waitingRows) resume()
    const hasMetOutage = ([method, behavior]: Row): boolean =>
      method in outcomes || (behavior === 'rides it out' && refused.has(method))
    try {
      await expect.poll(() => ROWS.filter((row) => !hasMetOutage(row))).toEqual([])
    } finally {
      isDown = false
      await server.start()
    }
    await Promise.all(calls)
    expect(outcomes).toEqual(
      Object.fromEntries(ROWS.map(([method, behavior]) => [method, behavior])),
    )
  },
)
