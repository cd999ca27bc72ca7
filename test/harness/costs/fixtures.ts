/** What the features find on the server, and the set-ups that several of them share. */

import { equal, ok } from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { Redis } from 'ioredis'
import { createPool, type Pool as MysqlPool } from 'mysql2/promise'
import { Pool } from 'pg'
import { MAX_CAPACITY } from '../../../src/contract.ts'
import type { DetachedLease, Job, Lease, Locks, MultiLease } from '../../../src/index.ts'
import type { DashboardSnapshot } from '../../../src/ui/api-types.ts'
import { connect } from '../connect.ts'
import type { Fill, Operation } from './feature.ts'
import type { Stage } from './stage.ts'

export const doNothing = (): void => {}

export function createName(): string {
  return `order:${randomUUID().slice(0, 8)}`
}

export function listNames(prefix: string, count: number): string[] {
  return Array.from({ length: count }, (_, index) => `${prefix}:${index}`)
}

export function repeat(name: string, count: number): string[] {
  return Array.from({ length: count }, () => name)
}

// Locks

export const holdLocks: Fill = (testbed, count) => testbed.enqueue(listNames('lock:other', count))

/** The lock `busy` has a holder and `count` waiters. */
export const queueWaiters: Fill = (testbed, count) =>
  testbed.enqueue(repeat('lock:busy', 1 + count))

/** The semaphore `pool` has one free permit. */
export const takePermits: Fill = (testbed, limit) =>
  testbed.enqueue(repeat('semaphore:pool', limit - 1), { weight: Math.floor(MAX_CAPACITY / limit) })

export const addForeignKeys: Fill = async (testbed, count) => {
  const redis = new Redis(testbed.server.url)
  const script = "for i = ARGV[1], ARGV[2] do redis.call('SET', 'session:' .. i, 'x') end"
  // A longer script could make the server report that it is busy.
  for (let first = 1; first <= count; first += 10_000)
    await redis.eval(script, 0, first, Math.min(count, first + 9999))
  redis.disconnect()
}

/** Returns an operation on one new client. */
export function withClient(
  run: (locks: Locks, size: number, stage: Stage) => Promise<unknown>,
): (stage: Stage) => Operation {
  return (stage) => {
    const locks = stage.connect()
    return { run: () => run(locks, stage.size, stage) }
  }
}

/** Returns an operation that needs a new input each time, whose creation is not measured. */
export function withInput<T>(
  create: () => Promise<T>,
  run: (input: T) => Promise<unknown>,
): Operation {
  let input: T
  return { before: async () => (input = await create()), run: () => run(input) }
}

// Guards

export const UPDATE_STOCK = 'UPDATE stock SET amount = amount + 1'
const CREATE_STOCK = 'CREATE TABLE IF NOT EXISTS stock AS SELECT 0 AS amount'

export async function openPostgresPool(stage: Stage): Promise<Pool> {
  const pool = stage.adopt(new Pool({ connectionString: stage.url }), (each) => each.end())
  await pool.query(CREATE_STOCK)
  return pool
}

export async function openMysqlPool(stage: Stage): Promise<MysqlPool> {
  const pool = stage.adopt(createPool(stage.url), (each) => each.end())
  await pool.query(CREATE_STOCK)
  return pool
}

export function openRedis(stage: Stage): Redis {
  return stage.adopt(new Redis(stage.url), (each) => each.disconnect())
}

/** Acquires as many new names as the stage's size. */
export function acquireNames(stage: Stage, url: string): Promise<Lease | MultiLease> {
  const locks = stage.connect(url)
  const name = createName()
  return stage.size === 1 ? locks.acquire(name) : locks.acquire(listNames(name, stage.size))
}

/** Writes a key through etcd's JSON gateway, if each of the keys has the given revision. */
export async function putInEtcd(
  { port }: Stage,
  conditions: readonly { key: string; createRevision: bigint }[],
): Promise<void> {
  const compare = conditions.map(({ key, createRevision }) => ({
    target: 'CREATE',
    key: Buffer.from(key).toString('base64'),
    createRevision: String(createRevision),
  }))
  const success = [{ requestPut: { key: btoa('stock'), value: btoa('1') } }]
  const body = JSON.stringify({ compare, success })
  const response = await fetch(`http://127.0.0.1:${port}/v3/kv/txn`, { method: 'POST', body })
  ok(((await response.json()) as { succeeded?: boolean }).succeeded)
}

// Jobs

/** The successes that a job's log keeps. From then on, each run also removes one. */
const HISTORY_LENGTH = 3
const REPLICAS = 3
/** How long before an occurrence the measurement of its period begins. */
const LEAD_MS = 100

/** The shortest schedule that leaves time for `count` jobs. */
export function getSchedule(count: number): { cron: string; periodMs: number } {
  const seconds = count < 100 ? 1 : 2
  return { cron: `*/${seconds} * * * * *`, periodMs: seconds * 1000 }
}

export function defineJobs(locks: Locks, count: number, work = doNothing): Job<void>[] {
  const { cron } = getSchedule(count)
  return listNames('report', count).map((name) => locks.job(name, { cron }, work))
}

/** Gives the jobs of `defineJobs` a full history. */
export const addJobHistories: Fill = async ({ server }, count) => {
  await using locks = connect(server.url, { logger: { warn() {}, debug() {} } })
  const jobs = defineJobs(locks, count)
  for (let run = 0; run < HISTORY_LENGTH; run += 1) {
    if (run > 0) await sleepUntilOccurrence(getSchedule(count).periodMs)
    await Promise.all(jobs.map((job) => job.run()))
  }
}

/** Returns one of the jobs of `defineJobs` that has not run in this period, or waits for one. */
export async function findDueJob(observer: Locks, jobs: readonly Job<void>[]): Promise<Job<void>> {
  const { periodMs } = getSchedule(jobs.length)
  for (;;) {
    for await (const { name, lastSuccess } of observer.admin.listJobs())
      if (Number(lastSuccess?.scheduledAt) + periodMs < Date.now())
        return jobs[listNames('report', jobs.length).indexOf(name)]!
    await sleepUntilOccurrence(periodMs)
  }
}

/** Runs `count` yearly jobs once. */
export const addJobs: Fill = async ({ server }, count) => {
  await using locks = connect(server.url)
  for (const name of listNames('report', count)) await runYearlyJob(locks, name)
}

export async function runYearlyJob(locks: Locks, name: string): Promise<void> {
  equal((await locks.job(name, { cron: '@yearly' }, doNothing).run()).status, 'ran')
}

/** @param offsetMs - Shifts the end of the sleep. The default allows for a timer that is early. */
export function sleepUntilOccurrence(periodMs: number, offsetMs = 5): Promise<void> {
  return sleep(periodMs - ((Date.now() - offsetMs) % periodMs))
}

/**
 * Starts three replicas, and returns an operation that lasts for one period of their jobs.
 *
 * @param start - Starts one replica, whose jobs call `onStart`.
 */
export async function startReplicas(
  { size }: Stage,
  start: (onStart: () => void) => unknown,
): Promise<Operation> {
  const { periodMs } = getSchedule(size)
  let startCount = 0
  let isAtLead = false
  for (let replica = 0; replica < REPLICAS; replica += 1) await start(() => void (startCount += 1))
  // The replicas connect, and catch up on the latest occurrence.
  await sleep(periodMs / 2)
  return {
    async before() {
      if (!isAtLead) await sleepUntilOccurrence(periodMs, -LEAD_MS)
    },
    async run() {
      startCount = 0
      await sleep(2 * LEAD_MS)
      // A slow scheduler gets more periods, so that a measurement never lacks some of the runs.
      for (let periods = 1; periods === 1 || startCount < size; periods += 1) {
        ok(periods <= 60, `only ${startCount} of ${size} jobs have started`)
        await sleepUntilOccurrence(periodMs, -LEAD_MS)
      }
      isAtLead = true
    },
  }
}

// The dashboard

/** Polls a new dashboard, until it has its first reading of the server. */
export async function readDashboard(
  stage: Stage,
  locks: Locks,
  query = '',
): Promise<DashboardSnapshot> {
  const dashboard = stage.load('ui/index').ui(locks)
  for (;;) {
    const response = await dashboard(new Request(`http://localhost/data?${query}`))
    const snapshot = (await response.json()) as DashboardSnapshot
    equal(snapshot.error, undefined)
    if (snapshot.readAt !== undefined) return snapshot
    await sleep(10)
  }
}

export async function releaseInDashboard(
  stage: Stage,
  locks: Locks,
  { name, fencingToken }: DetachedLease,
): Promise<void> {
  const dashboard = stage.load('ui/index').ui(locks, { allowRelease: true })
  const query = `name=${name}&kind=lock&fencingToken=${fencingToken}&request=false`
  const init = { method: 'POST', headers: { 'x-holdfast': '1' } }
  const response = await dashboard(new Request(`http://localhost/release?${query}`, init))
  // The benchmark also runs `106a8da6`, whose reply is the first one.
  ok(['{"released":true}', '{"outcome":"done"}'].includes(await response.text()))
}
