/** Runs one scheduler's replicas on a new server, through several occurrences of their jobs. */

import { cpus } from 'node:os'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { hostsOf } from '../lib/contestants/holdfast.ts'
import { cpuOfServers } from '../lib/cpu.ts'
import { Worker } from '../lib/processes.ts'
import { bounded } from '../lib/rounds.ts'
import { withServers } from '../lib/servers.ts'
import type { ReplicaReport, ReplicaSetup } from './replica.ts'
import { HISTORY_LENGTH, type SchedulerResult, summarizeStarts, type Workload } from './results.ts'
import type { Scheduler, Server } from './schedulers.ts'

const REPLICA = fileURLToPath(new URL('replica.ts', import.meta.url))
const REPLICAS = 3
/** The time for the replicas to define their jobs. Earlier occurrences are not measured. */
const SETUP_SECONDS = 15

export interface Measurement extends Workload {
  readonly server: Server
  readonly scheduler: Scheduler
  readonly releaseFolder: string
}

/** CPU time since an arbitrary point, in milliseconds. */
interface CpuTimes {
  readonly serverMs: number
  readonly replicaMs: number
  /** The busy time of all cores. */
  readonly machineMs: number
}

export function measureJobs(measurement: Measurement): Promise<SchedulerResult> {
  const { server } = measurement
  return withServers(server, async ({ location }) => {
    const hosts = hostsOf(location)
    const url = server === 'postgres' ? `postgres://test@${hosts}/postgres` : `${server}://${hosts}`
    const replicas: Worker[] = []
    try {
      while (replicas.length < REPLICAS)
        replicas.push(await Worker.start(process.execPath, ['--no-warnings', REPLICA]))
      return await runOccurrences(replicas, url, measurement)
    } finally {
      await Promise.all(replicas.map((replica) => replica.kill()))
    }
  })
}

async function runOccurrences(
  replicas: readonly Worker[],
  url: string,
  measurement: Measurement,
): Promise<SchedulerResult> {
  const { scheduler, releaseFolder, jobs, periodSeconds, occurrences } = measurement
  const firstSecond = Math.ceil(Date.now() / 1000) + SETUP_SECONDS
  const getDueAt = (index: number): number => (firstSecond + index * periodSeconds) * 1000
  const cron = `${firstSecond % periodSeconds}-59/${periodSeconds} * * * * *`
  const names = Array.from({ length: jobs }, (_, index) => `tenant-${index}`)
  const setup: ReplicaSetup = { scheduler, releaseFolder, url, names, cron }
  await bounded(Promise.all(replicas.map((replica) => replica.call('start', setup))))
  if (Date.now() >= getDueAt(0))
    throw new Error(`${scheduler} needed more than ${SETUP_SECONDS} s to define its jobs`)

  await sleep(getDueAt(HISTORY_LENGTH) - Date.now())
  const before = readCpuTimes(replicas)
  // The last period is awaited in full, because a repeated run may come at any time.
  await sleep(getDueAt(occurrences) - Date.now())
  const after = readCpuTimes(replicas)
  const reports = await bounded(
    Promise.all(replicas.map((replica) => replica.call<ReplicaReport>('report'))),
  )

  const problems = reports.flatMap((report) => report.problems)
  if (problems.length > 0)
    console.error(`  ${problems.length} warnings and errors; the first: ${problems[0]}`)
  const starts = reports.flatMap((report) => report.starts)
  const steadyCount = occurrences - HISTORY_LENGTH
  const serverMs = after.serverMs - before.serverMs
  const replicaMs = after.replicaMs - before.replicaMs
  const otherMs = Math.max(0, after.machineMs - before.machineMs - serverMs - replicaMs)
  const capacityMs = cpus().length * steadyCount * periodSeconds * 1000
  const perRun = (ms: number): number => Number((ms / (jobs * steadyCount)).toPrecision(3))
  return {
    scheduler,
    ...summarizeStarts(starts, measurement, getDueAt(0)),
    replicaCpuMs: perRun(replicaMs),
    serverCpuMs: perRun(serverMs),
    otherCpuPercent: Math.round((100 * otherMs) / capacityMs),
  }
}

function readCpuTimes(replicas: readonly Worker[]): CpuTimes {
  const serverMs = cpuOfServers(replicas.map(({ pid }) => pid)) / 1000
  return {
    serverMs,
    replicaMs: cpuOfServers([]) / 1000 - serverMs,
    machineMs: cpus().reduce((sum, { times }) => sum + times.user + times.nice + times.sys, 0),
  }
}
