/**
 * Each feature, through each interface that users call. `npm run bench -- features` measures them,
 * and test/costs/features.proc.test.ts has their budgets.
 */

import { equal, match, ok } from 'node:assert/strict'
import type { Lease } from '../../../src/index.ts'
import { until } from '../clocks/host-clock.ts'
import type { Feature } from './feature.ts'
import {
  acquireNames,
  addForeignKeys,
  addJobHistories,
  addJobs,
  createName,
  defineJobs,
  doNothing,
  findDueJob,
  holdLocks,
  listNames,
  openMysqlPool,
  openPostgresPool,
  openRedis,
  putInEtcd,
  queueWaiters,
  readDashboard,
  releaseInDashboard,
  repeat,
  runYearlyJob,
  startReplicas,
  takePermits,
  UPDATE_STOCK,
  withClient,
  withInput,
} from './fixtures.ts'
import type { ServerKind } from './servers.ts'
import { TTL } from './stage.ts'

const DETACHED = { detached: true, ttl: TTL } as const
const BESIDE_HELD_LOCKS = { usualSize: 10, fill: holdLocks }
const BEHIND_WAITERS = { usualSize: 3, fill: queueWaiters }
/** Each of these jobs can run once a second. */
const JOB_COUNT = 30

const LOCKS = {
  lock: {
    title: '`run` on a free lock, beside N held locks',
    ...BESIDE_HELD_LOCKS,
    limit: 2,
    prepare: withClient((locks) => locks.run('free', doNothing)),
  },
  try: {
    title: '`tryAcquire` on a lock with N waiters',
    ...BEHIND_WAITERS,
    limit: 1,
    prepare: withClient(async (locks) => equal(await locks.tryAcquire('busy'), undefined)),
  },
  handover: {
    title: 'handover to the first of N waiters',
    usualSize: 1,
    limit: 1,
    prepare(stage) {
      const [holder, waiter] = [stage.connect(), stage.connect()]
      const lineUp = async (): Promise<{ held: Lease; next: Promise<Lease> }> => {
        const name = createName()
        const held = await holder.acquire(name)
        const next = waiter.acquire(name)
        await until(async () => (await holder.admin.inspect(name))?.waiterCount === 1)
        await stage.testbed.enqueue(repeat(`lock:${name}`, stage.size - 1))
        return { held, next }
      }
      return withInput(lineUp, ({ held, next }) => Promise.all([held.release(), next]))
    },
  },
  semaphore: {
    title: '`run` on the last of N permits',
    usualSize: 5,
    fill: takePermits,
    limit: 2,
    prepare: withClient((locks, size) => locks.semaphore('pool', size).run(doNothing)),
  },
  'read-lock': {
    title: '`run` on a read lock, beside N readers',
    usualSize: 5,
    fill: (testbed, size) => testbed.enqueue(repeat('lock:shared', size), { weight: 1 }),
    limit: 2,
    prepare: withClient((locks) => locks.readWriteLock('shared').readLock().run(doNothing)),
  },
  'multi-lock': {
    title: '`run` on N free names',
    usualSize: 3,
    limit: 2,
    prepare: withClient((locks, size) => locks.run(listNames('account', size), doNothing)),
  },
  election: {
    title: 'a campaign that leads and stops, beside N held locks',
    ...BESIDE_HELD_LOCKS,
    limit: 2,
    prepare: withClient(async (locks) => {
      const { promise, resolve } = Promise.withResolvers()
      const candidate = locks.election('primary').campaign({ onStartedLeading: resolve })
      await promise
      await candidate.stop()
    }),
  },
  leader: {
    title: '`leader()` among N candidates',
    usualSize: 3,
    fill: (testbed, size) => testbed.enqueue(repeat('election:primary', size)),
    limit: 1,
    prepare: withClient(async (locks) => ok(await locks.election('primary').leader())),
  },
  'detached-acquire': {
    title: 'detached `acquire`, beside N held locks',
    ...BESIDE_HELD_LOCKS,
    limit: 1,
    prepare: withClient((locks) => locks.acquire(createName(), DETACHED)),
  },
  'detached-renew': {
    title: 'detached `renew` by another client, beside N held locks',
    ...BESIDE_HELD_LOCKS,
    limit: 1,
    prepare(stage) {
      const [first, second] = [stage.connect(), stage.connect()]
      return withInput(
        () => first.acquire(createName(), DETACHED),
        ({ name, token }) => second.renew(name, token, TTL),
      )
    },
  },
  'detached-release': {
    title: 'detached `release` by another client, beside N held locks',
    ...BESIDE_HELD_LOCKS,
    limit: 1,
    prepare(stage) {
      const [first, second] = [stage.connect(), stage.connect()]
      return withInput(
        () => first.acquire(createName(), DETACHED),
        async ({ name, token }) => ok(await second.release(name, token)),
      )
    },
  },
} satisfies Record<string, Feature>

const GUARDS = {
  'postgres-guard': {
    title: 'guarded transaction with one `UPDATE`, for N names',
    servers: ['postgres'],
    usualSize: 1,
    limit: 3,
    async prepare(stage) {
      const guard = stage.load('fencing/index').postgresGuard(await openPostgresPool(stage))
      const lease = await acquireNames(stage, 'memory:')
      return { run: () => guard.transaction(lease, (tx) => tx.query(UPDATE_STOCK)) }
    },
  },
  'mysql-guard': {
    title: 'guarded transaction with one `UPDATE`, for N names',
    servers: ['mysql'],
    usualSize: 1,
    limit: 3,
    async prepare(stage) {
      const guard = stage.load('fencing/index').mysqlGuard(await openMysqlPool(stage))
      const lease = await acquireNames(stage, 'memory:')
      return { run: () => guard.transaction(lease, (tx) => tx.query(UPDATE_STOCK)) }
    },
  },
  'redis-guard': {
    title: 'guarded `SET`, for N names',
    servers: ['redis'],
    usualSize: 1,
    limit: 1,
    async prepare(stage) {
      const guard = stage.load('fencing/index').redisGuard(openRedis(stage))
      const lease = await acquireNames(stage, 'memory:')
      return { run: () => guard.set(lease, 'stock', 1) }
    },
  },
  'etcd-guard': {
    title: 'write with `etcdConditions`, for N names',
    servers: ['etcd'],
    usualSize: 1,
    limit: 1,
    async prepare(stage) {
      const { etcdConditions } = stage.load('fencing/index')
      const lease = await acquireNames(stage, stage.url)
      return { run: () => putInEtcd(stage, etcdConditions(lease)) }
    },
  },
} satisfies Record<string, Feature>

const JOBS = {
  'first-job-run': {
    title: 'first `job.run()`, beside N held locks',
    ...BESIDE_HELD_LOCKS,
    limit: 2,
    prepare: withClient((locks) => runYearlyJob(locks, createName())),
  },
  'job-run': {
    title: '`job.run()` with a full history, beside N held locks',
    usualSize: 10,
    fill: (testbed, size) =>
      holdLocks(testbed, size).then(() => addJobHistories(testbed, JOB_COUNT)),
    limit: 2,
    prepare(stage) {
      const jobs = defineJobs(stage.connect(), JOB_COUNT)
      const observer = stage.connect(stage.testbed.server.url)
      return withInput(
        () => findDueJob(observer, jobs),
        async (job) => equal((await job.run()).status, 'ran'),
      )
    },
  },
  tick: {
    title: 'one tick of N started jobs, on three replicas',
    kind: 'period',
    usualSize: 1,
    fill: addJobHistories,
    limit: 2,
    prepare: (stage) =>
      startReplicas(stage, (onStart) => {
        for (const job of defineJobs(stage.connect(), stage.size, onStart)) job.start()
      }),
  },
} satisfies Record<string, Feature>

const ADMIN = {
  inspect: {
    title: '`inspect` of a lock with N waiters',
    ...BEHIND_WAITERS,
    limit: 1,
    prepare: withClient(async ({ admin }) => ok(await admin.inspect('busy'))),
  },
  list: {
    title: '`list` of N locks',
    usualSize: 30,
    fill: holdLocks,
    limit: 1,
    prepare: withClient(async ({ admin }, size) => equal(await count(admin.list()), size)),
  },
  'list-foreign': {
    title: '`list` of 10 locks, among N foreign keys',
    servers: ['redis'],
    usualSize: 3000,
    fill: (testbed, size) => holdLocks(testbed, 10).then(() => addForeignKeys(testbed, size)),
    limit: 1,
    prepare: withClient(async ({ admin }) => equal(await count(admin.list()), 10)),
  },
  'list-jobs': {
    title: '`listJobs` of N jobs',
    usualSize: 3,
    fill: addJobs,
    limit: 1,
    prepare: withClient(async ({ admin }, size) => equal(await count(admin.listJobs()), size)),
  },
} satisfies Record<string, Feature>

const CLI = {
  'cli-run': {
    title: '`holdfast run -- true`, beside N held locks',
    kind: 'process',
    ...BESIDE_HELD_LOCKS,
    limit: 2,
    prepare: (stage) => ({ run: () => stage.runCli('run', 'free', '--', 'true') }),
  },
  'cli-acquire': {
    title: '`holdfast acquire`, beside N held locks',
    kind: 'process',
    ...BESIDE_HELD_LOCKS,
    limit: 1,
    prepare: (stage) => ({ run: () => stage.runCli('acquire', createName(), '--ttl', TTL) }),
  },
  'cli-release': {
    title: '`holdfast release`, beside N held locks',
    kind: 'process',
    ...BESIDE_HELD_LOCKS,
    limit: 1,
    prepare(stage) {
      const locks = stage.connect(stage.testbed.server.url)
      return withInput(
        () => locks.acquire(createName(), DETACHED),
        ({ name, token }) => stage.runCli('release', name, `--token=${token}`),
      )
    },
  },
  'cli-ls': {
    title: '`holdfast ls` of N locks',
    kind: 'process',
    usualSize: 30,
    fill: holdLocks,
    limit: 1,
    prepare: (stage) => ({ run: async () => match(await stage.runCli('ls'), /other:0/) }),
  },
  'cli-show': {
    title: '`holdfast show` of a lock with N waiters',
    kind: 'process',
    ...BEHIND_WAITERS,
    limit: 1,
    prepare: (stage) => ({ run: async () => match(await stage.runCli('show', 'busy'), /1st/) }),
  },
  'cli-job': {
    title: '`holdfast job pause`, beside N held locks',
    kind: 'process',
    ...BESIDE_HELD_LOCKS,
    limit: 1,
    prepare(stage) {
      const locks = stage.connect(stage.testbed.server.url)
      const addJob = (name = createName()) => runYearlyJob(locks, name).then(() => name)
      return withInput(addJob, (name) => stage.runCli('job', 'pause', name))
    },
  },
  'cli-doctor': {
    title: '`holdfast doctor`, beside N held locks',
    kind: 'process',
    ...BESIDE_HELD_LOCKS,
    limit: 2,
    // The tests run PostgreSQL without fsync, which fails one of the checks.
    prepare: (stage) => ({
      run: async () => match(await stage.runCli('doctor').catch(String), /ok +version/),
    }),
  },
} satisfies Record<string, Feature>

const DASHBOARD = {
  'ui-overview': {
    title: 'dashboard: overview of N locks',
    usualSize: 30,
    fill: holdLocks,
    limit: 1,
    prepare: withClient(async (locks, size, stage) =>
      equal((await readDashboard(stage, locks)).totals.heldCount, size),
    ),
  },
  'ui-detail': {
    title: 'dashboard: detail of a lock with N waiters',
    ...BEHIND_WAITERS,
    limit: 1,
    prepare: withClient(async (locks, _size, stage) =>
      ok((await readDashboard(stage, locks, 'open=lock+busy')).detail.lock),
    ),
  },
  'ui-release': {
    title: 'dashboard: forced release, beside N held locks',
    ...BESIDE_HELD_LOCKS,
    limit: 1,
    prepare(stage) {
      const [holder, locks] = [stage.connect(), stage.connect()]
      return withInput(
        () => holder.acquire(createName(), DETACHED),
        (lease) => releaseInDashboard(stage, locks, lease),
      )
    },
  },
} satisfies Record<string, Feature>

const ALL = { ...LOCKS, ...GUARDS, ...JOBS, ...ADMIN, ...CLI, ...DASHBOARD }

export type FeatureName = keyof typeof ALL

export const FEATURES: Readonly<Record<FeatureName, Feature>> = ALL

/** Returns the features that run on a server. */
export function listFeatures(server: ServerKind): FeatureName[] {
  const names = Object.keys(FEATURES) as FeatureName[]
  return names.filter((name) => FEATURES[name].servers?.includes(server) ?? server !== 'mysql')
}

async function count(items: AsyncIterable<unknown>): Promise<number> {
  return (await Array.fromAsync(items)).length
}
