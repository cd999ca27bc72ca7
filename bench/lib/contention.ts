/** Measures the rate and the waits of callers that loop on one lock. */
import type { ContentionResult } from './contention-result.ts'
import type { Group } from './groups.ts'
import { GO_MUTEX, SYNCGUARD } from './groups.ts'
import type { Sample, Waits } from './loop.ts'
import { summarizeWaits } from './loop.ts'
import { bounded, runRounds } from './rounds.ts'
import type { Workers } from './servers.ts'
import { MACHINE, isAvailable, withServers } from './servers.ts'

const PROCESSES = 3
const CALLERS_PER_PROCESS = 4
const HOLDS_MS = [0, 5, 20]

/** The locks that holdfast is compared with. Each one adds half a minute to a run. */
export const RIVALS: Partial<Record<Group, readonly string[]>> = {
  redis: ['redis-semaphore', 'redlock 5', SYNCGUARD],
  etcd: ['etcd3', GO_MUTEX],
  postgres: ['`pg_advisory_lock`', SYNCGUARD],
  mysql: ['`GET_LOCK`'],
  mongodb: ['mongo-locks'],
}

export function measureContention(
  group: Group,
  { rounds, windowMs }: { readonly rounds: number; readonly windowMs: number },
): Promise<ContentionResult> {
  return withServers(group, async ({ start, compact }) => {
    const names = [`${group}:`, ...(RIVALS[group] ?? [])].filter(isAvailable)
    const workers = new Map<string, Workers>()
    const callAll = <T>(name: string, job: string, options: object): Promise<T[]> =>
      Promise.all(
        workers
          .get(name)!
          .map((worker) => worker.call<T>(job, { count: CALLERS_PER_PROCESS, ...options })),
      )
    let turns = 0
    const measure = async (name: string, holdMs: number, ms: number): Promise<Sample> => {
      turns += 1
      const waits = await callAll<Waits>(name, 'loop', { name: `busy-${turns}`, holdMs, ms })
      return summarizeWaits(waits, ms)
    }
    for (const name of names) {
      workers.set(name, await start(name, PROCESSES))
      // Separate names come first, because a process that starves would not warm up.
      await bounded(callAll(name, 'names', { ms: windowMs / 4 }))
      await bounded(measure(name, 0, windowMs))
    }
    const samples = await runRounds({
      title: `${group}, contention`,
      names,
      measures: HOLDS_MS.map((holdMs) => (name: string) => measure(name, holdMs, windowMs)),
      rounds,
      beforeRound: compact,
    })
    const holds = HOLDS_MS.map((holdMs, hold) => ({
      holdMs,
      libraries: names.map((name, index) => ({ name, rounds: samples[index]![hold]! })),
    }))
    return { group, machine: MACHINE, windowMs, holds }
  })
}
