/** The adapter for BullMQ. */

import type { EventEmitter } from 'node:events'
import { CONCURRENCY, type StartJobs } from './shared/jobs.ts'
import { peers } from './shared/packages.ts'

interface Job {
  readonly name: string
  /** `prevMillis` is the occurrence for which the job scheduler has created this job. */
  readonly opts: { readonly prevMillis: number }
}
interface Closable extends EventEmitter {
  close(): Promise<void>
}
interface Queue extends Closable {
  upsertJobScheduler(id: string, repeat: { pattern: string }): Promise<unknown>
}
interface Package {
  readonly Queue: new (name: string, options: object) => Queue
  readonly Worker: new (name: string, run: (job: Job) => unknown, options: object) => Closable
}

const QUEUE = 'jobs'

/** One queue, with a job scheduler for each name. */
export const startJobs: StartJobs = async ({ url, names, cron, onStart, onProblem }) => {
  const { Queue, Worker } = peers('bullmq') as Package
  const connection = { url }
  const queue = new Queue(QUEUE, { connection }).on('error', onProblem)
  await Promise.all(names.map((name) => queue.upsertJobScheduler(name, { pattern: cron })))
  const run = async ({ name, opts }: Job): Promise<void> => onStart(name, opts.prevMillis)
  const worker = new Worker(QUEUE, run, { connection, concurrency: CONCURRENCY })
  worker.on('error', onProblem)
  return { [Symbol.asyncDispose]: () => worker.close().then(() => queue.close()) }
}
