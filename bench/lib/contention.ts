/** Measures the rate and the waits of callers that loop on one lock. */
import type { ContentionResult } from './contention-result.ts'
import { checkExclusion } from './exclusion.ts'
import type { Group } from './groups.ts'
import { GO_MUTEX, REDISSON, SYNCGUARD } from './groups.ts'
import type { LoopResult, Sample } from './loop.ts'
import { summarizeWaits } from './loop.ts'
import { bounded, runRounds } from './rounds.ts'
import type { Workers } from './servers.ts'
import { MACHINE, isAvailable, withServers } from './servers.ts'

const PROCESSES = 3
const CALLERS_PER_PROCESS = 4
const HOLDS_MS = [0, 5, 20]
/**
 * The windows that each lock runs before the first round. V8 and a JVM both take tens of thousands
 * of locks to reach their full speed.
 */
const WARM_UPS = 12

/** The locks that holdfast is compared with. Each one adds a minute to a run. */
export const RIVALS: Partial<Record<Group, readonly string[]>> = {
  redis: ['redis-semaphore', 'redlock 5', SYNCGUARD, REDISSON],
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
      const loop = { name: `busy-${turns}`, clients: PROCESSES, holdMs, ms }
      const results = await callAll<LoopResult>(name, 'loop', loop)
      const sections = results.flatMap((result) => result.sections)
      checkExclusion(name, sections)
      return summarizeWaits(results, ms)
    }
    for (const name of names) {
      // One JVM has a client for each process of the others, so its code is compiled only once.
      const isJvm = name === REDISSON
      workers.set(name, await start(name, isJvm ? 1 : PROCESSES))
      // Separate names come first, because a process that starves would not warm up.
      if (!isJvm) await bounded(callAll(name, 'names', { ms: windowMs / 4 }))
      for (let left = WARM_UPS; left > 0; left -= 1) {
        const { rate } = await bounded(measure(name, 0, windowMs))
        console.error(`${group}, contention: warming up ${name}, ${rate} locks/s`)
      }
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
