/** The contestants of the jobs benchmark. */

import type * as Holdfast from 'holdfast'
import { getReleaseModule } from '../lib/release.ts'
import * as bullmq from '../peers/bullmq.ts'
import * as pgBoss from '../peers/pg-boss.ts'
import type { JobsOptions } from '../peers/shared/jobs.ts'

/** The schedulers on each server. The first one is holdfast. */
export const SCHEDULERS = {
  redis: ['holdfast', 'release', 'bullmq'],
  etcd: ['holdfast', 'release'],
  postgres: ['holdfast', 'release', 'pg-boss'],
} as const

export type Server = keyof typeof SCHEDULERS
export type Scheduler = (typeof SCHEDULERS)[Server][number]

export async function startJobs(
  scheduler: Scheduler,
  options: JobsOptions,
  releaseFolder: string,
): Promise<void> {
  switch (scheduler) {
    case 'holdfast':
      return startHoldfast('holdfast', options)
    case 'release':
      return startHoldfast(getReleaseModule(releaseFolder), options)
    case 'bullmq':
      return void (await bullmq.startJobs(options))
    case 'pg-boss':
      return void (await pgBoss.startJobs(options))
  }
}

/** One client with the default settings, and a started job for each name. */
async function startHoldfast(module: string, options: JobsOptions): Promise<void> {
  const { url, names, cron, onStart, onProblem } = options
  const { connect } = (await import(module)) as typeof Holdfast
  const locks = connect(url, { logger: { warn: onProblem, debug() {} } })
  for (const name of names)
    locks.job(name, { cron }, ({ scheduledAt }) => onStart(name, scheduledAt.getTime())).start()
}
