/** The contestants of the jobs benchmark. */
import { cpSync, mkdirSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import type * as Holdfast from 'holdfast'
import { BASELINE_COMMIT, extractSource } from '../../test/harness/baseline.ts'
import * as bullmq from '../peers/bullmq.ts'
import * as pgBoss from '../peers/pg-boss.ts'
import type { JobsOptions } from '../peers/shared/jobs.ts'

const ROOT = fileURLToPath(new URL('../..', import.meta.url))

export const RELEASE = BASELINE_COMMIT.slice(0, 8)

/** The schedulers on each server. The first one is holdfast. */
export const SCHEDULERS = {
  redis: ['holdfast', 'release', 'bullmq'],
  etcd: ['holdfast', 'release'],
  postgres: ['holdfast', 'release', 'pg-boss'],
} as const

export type Server = keyof typeof SCHEDULERS
export type Scheduler = (typeof SCHEDULERS)[Server][number]

/** Checks out the first release into a new folder, from which `startJobs` runs its source. */
export function checkOutRelease(folder: string): void {
  mkdirSync(folder)
  extractSource(BASELINE_COMMIT, folder)
  cpSync(join(ROOT, 'package.json'), join(folder, 'package.json'))
  symlinkSync(join(ROOT, 'node_modules'), join(folder, 'node_modules'))
}

export function startJobs(
  scheduler: Scheduler,
  options: JobsOptions,
  releaseFolder: string,
): Promise<void> {
  switch (scheduler) {
    case 'holdfast':
      return startHoldfast('holdfast', options)
    case 'release':
      return startHoldfast(pathToFileURL(join(releaseFolder, 'src/index.ts')).href, options)
    case 'bullmq':
      return bullmq.startJobs(options)
    case 'pg-boss':
      return pgBoss.startJobs(options)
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
