/** The adapter for pg-boss. */

import type { EventEmitter } from 'node:events'
import { CONCURRENCY, type StartJobs } from './shared/jobs.ts'
import { importPeer } from './shared/packages.ts'

interface Job {
  readonly data: { readonly name: string }
  /** A job does not know its occurrence, but is created right after it. */
  readonly createdOn: Date
}
interface Boss extends EventEmitter {
  start(): Promise<unknown>
  stop(): Promise<void>
  createQueue(name: string, options: object): Promise<void>
  schedule(queue: string, cron: string, data: Job['data'], options: object): Promise<void>
  work(queue: string, options: object, run: (jobs: readonly Job[]) => unknown): Promise<unknown>
}
interface Package {
  readonly PgBoss: new (options: object) => Boss
}

const QUEUE = 'jobs'

/** One queue, with a schedule for each name. Notifications and bursts spare it the poll interval. */
export const startJobs: StartJobs = async ({ url, names, cron, onStart, onProblem }) => {
  const { PgBoss } = await importPeer<Package>('pg-boss')
  const open = async (options: object): Promise<Boss> => {
    const boss = new PgBoss({ connectionString: url, ...options })
    await boss.on('error', onProblem).on('warning', onProblem).start()
    return boss
  }
  // pg-boss loads the schedules when it starts, and then only every 30 s. So they are stored first.
  const installer = await open({ schedule: false, supervise: false })
  await installer.createQueue(QUEUE, { notify: true })
  await Promise.all(
    names.map((name) =>
      installer.schedule(QUEUE, cron, { name }, { key: name, precision: 'second' }),
    ),
  )
  await installer.stop()
  const boss = await open({ useListenNotify: true })
  const options = { batchSize: CONCURRENCY, burstWhenBatchFull: true, includeMetadata: true }
  await boss.work(QUEUE, options, async (jobs) => {
    for (const { data, createdOn } of jobs) onStart(data.name, createdOn.getTime())
  })
  return { [Symbol.asyncDispose]: () => boss.stop() }
}
