/**
 * Measures how late jobs start when 1,000 are due together on three replicas.
 * bench/jobs/README.md has the method and the results.
 *
 * `npm run bench -- jobs [SERVER …] [SCHEDULER …] [--jobs N] [--quick] [--write]`
 *
 * - The servers are redis, etcd and postgres. The benchmark runs on Linux, and starts them itself.
 *   `npm run servers` installs them.
 * - The schedulers are holdfast, release (the first release, from git), bullmq and pg-boss.
 *
 * The default is all of them, which takes 16 minutes: two for each scheduler on each server. The
 * exit code is 1 if holdfast misses or repeats a run.
 *
 * `--quick` runs 20 jobs with a short period, which only shows that it works. `--write` replaces the
 * results of each measured server in bench/results/ and in the documentation, and keeps those of
 * the other servers.
 */

import { join } from 'node:path'
import { parseScriptArgs } from '../../test/harness/processes/parse-script-args.ts'
import { installPackages } from '../../tools/packages.mjs'
import {
  exitOnSignals,
  refuse,
  refuseMissingServers,
  refuseUnknown,
  RUN_OPTIONS,
  select,
} from '../lib/arguments.ts'
import { home } from '../lib/home.ts'
import { checkOutRelease } from '../lib/release.ts'
import { MACHINE, isInstalled } from '../lib/servers.ts'
import { measureJobs } from './measure.ts'
import { formatJobsTable, writeJobsPage } from './page.ts'
import { HISTORY_LENGTH, type JobsResult, type SchedulerResult, type Workload } from './results.ts'
import { SCHEDULERS, type Server } from './schedulers.ts'

const FULL: Workload = { jobs: 1000, periodSeconds: 20, occurrences: HISTORY_LENGTH + 2 }
const QUICK: Workload = { jobs: 20, periodSeconds: 3, occurrences: HISTORY_LENGTH + 1 }

/** Returns the exit code. */
export async function runJobs(args: string[]): Promise<number> {
  const { values: options, positionals } = parseScriptArgs(import.meta.url, {
    args,
    allowPositionals: true,
    options: { jobs: { type: 'string' }, ...RUN_OPTIONS },
  })
  const allServers = Object.keys(SCHEDULERS) as Server[]
  const allSchedulers = [...new Set(Object.values(SCHEDULERS).flat())]
  refuseUnknown('server or scheduler', [...allServers, ...allSchedulers], positionals)
  const schedulers = select(allSchedulers, positionals)
  const getSchedulers = (server: Server) =>
    SCHEDULERS[server].filter((scheduler) => schedulers.includes(scheduler))
  const servers = select(allServers, positionals).filter((each) => getSchedulers(each).length > 0)
  const isPartial = schedulers.length < allSchedulers.length
  if (servers.length === 0) refuse('bullmq runs only on redis, and pg-boss on postgres')
  if (!/^[1-9]\d*$/.test(options.jobs ?? '1'))
    refuse(`--jobs is '${options.jobs}'; use a whole number of at least 1`)
  if (options.write && (options.quick || options.jobs !== undefined || isPartial))
    refuse('--write needs a full run; leave out --quick, --jobs and the schedulers')
  if (process.platform !== 'linux') refuse('the jobs benchmark runs only on Linux')
  refuseMissingServers(servers, isInstalled)

  exitOnSignals()
  await installPackages('peers')
  const releaseFolder = join(home, 'release')
  if (schedulers.includes('release')) checkOutRelease(releaseFolder)
  const defaults = options.quick ? QUICK : FULL
  const workload = { ...defaults, jobs: Number(options.jobs ?? defaults.jobs) }
  let exitCode = 0
  for (const server of servers)
    try {
      const measured: SchedulerResult[] = []
      for (const scheduler of getSchedulers(server)) {
        console.error(`${scheduler} on ${server} (after ${Math.round(process.uptime())} s)`)
        const result = await measureJobs({ ...workload, server, scheduler, releaseFolder })
        console.error(`  ${JSON.stringify(result)}`)
        if (scheduler === 'holdfast' && result.missed + result.repeated > 0) exitCode = 1
        measured.push(result)
      }
      const result: JobsResult = {
        group: server,
        machine: MACHINE,
        ...workload,
        schedulers: measured,
      }
      console.log(`${formatJobsTable([result])}\n`)
      if (options.write) writeJobsPage([result])
    } catch (error) {
      console.error(`not measured; repeat it with \`npm run bench -- jobs ${server}\`:`, error)
      exitCode = 1
    }
  return exitCode
}
