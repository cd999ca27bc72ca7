/** Replicas of one started job, in simulated time. */

import type { RequestRef } from '../../src/contract.ts'
import type { JobContext, JobOptions, JobStartOptions } from '../../src/index.ts'
import { executeSingle } from '../harness/helpers/commands.ts'
import {
  collectWarnings,
  createWorld,
  type Process,
  type ProcessOptions,
} from '../harness/helpers/world.ts'
import type { FaultPlan } from '../harness/proxies/faulty-backend.ts'
import { DAY, EPOCH } from './helpers.ts'

export interface ReplicaOptions extends Partial<JobOptions> {
  readonly work?: (context: JobContext, process: Process) => unknown
  readonly start?: JobStartOptions
  readonly process?: ProcessOptions
  readonly skewMs?: number
}

export const fail = (): never => {
  throw Object.assign(new TypeError('the password hunter2 was refused'), { code: 'E_LOGIN' })
}

/** Starts at 15:00 on 1 January. By default, the job is due at 02:30 each night. */
export async function createCluster() {
  const warnings = collectWarnings()
  const world = createWorld()
  const { time } = world
  /** When each run started, as in `02 02:30` for the second day, and `#2` for a second attempt. */
  const starts: string[] = []
  const server = { isDown: false }
  const refs = new Map<string, RequestRef>()
  const plan: FaultPlan = (_, { name, ownerToken }) => {
    if (ownerToken) refs.set(ownerToken, { name, ownerToken })
    return server.isDown ? { lose: 'request' } : undefined
  }
  /** Starts a process whose records `loseData` removes too. */
  const launch = (options?: ProcessOptions): Process => world.createProcess({ plan, ...options })
  const deploy = ({ work, start, process, skewMs = 0, ...options }: ReplicaOptions = {}) => {
    const replica = launch(process)
    replica.runtime.shiftWallClock(skewMs)
    const job = replica.locks.job('report', { cron: '30 2 * * *', ...options }, (context) => {
      const at = new Date(EPOCH + time.now).toISOString().slice(8, 16).replace('T', ' ')
      starts.push(context.attempt === 1 ? at : `${at} #${context.attempt}`)
      return work?.(context, replica)
    })
    return { ...replica, job: job.start(start) }
  }
  const until = (day: number, clock: string): Promise<void> =>
    time.advance(Date.parse(`2026-01-01T${clock}Z`) + (day - 1) * DAY - EPOCH - time.now)
  /** Removes what the replicas have stored, and leaves no tombstones. */
  const loseData = async (): Promise<void> => {
    for (const ref of refs.values())
      await executeSingle(world.sharedBackend, { op: 'release', ref, retainMs: 0 })
  }
  await until(1, '15:00')
  return {
    ...world,
    warnings,
    starts,
    server,
    launch,
    deploy,
    until,
    loseData,
    deployThree: (options?: ReplicaOptions) => [0, 1, 2].map(() => deploy(options)),
    inspect: () => world.locks.admin.inspectJob('report'),
  }
}

export function kill(replicas: readonly Process[]): void {
  for (const { runtime } of replicas) runtime.kill()
}
