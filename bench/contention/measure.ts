/** Measures the rate and the waits of callers that loop on one lock. */

import { hostNow } from '../../test/harness/clocks/host-clock.ts'
import { type Group, REDISSON, RIVALS } from '../lib/contestants/groups.ts'
import { checkExclusion } from '../lib/exclusion.ts'
import { START_DELAY_MS } from '../lib/processes.ts'
import { bounded, runRounds } from '../lib/rounds.ts'
import { isAvailable, MACHINE, withServers, type Workers } from '../lib/servers.ts'
import type { ContentionResult } from './results.ts'
import { type LoopResult, type Sample, summarizeWaits } from './workload.ts'

const PROCESSES = 3
const CALLERS_PER_PROCESS = 4
const HOLDS_MS = [0, 5, 20]
/** The windows that each lock runs before the first round, so that V8 has optimized its code. */
const WARM_UPS = 12
/** The same for all locks of a server that has Redisson. Three JVMs compile for a minute. */
const WARM_UPS_BESIDE_JVM = 24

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
      const loop = { name: `busy-${turns}`, holdMs, startAt: hostNow() + START_DELAY_MS, ms }
      const results = await callAll<LoopResult>(name, 'loop', loop)
      const sections = results.flatMap((result) => result.sections)
      checkExclusion(name, sections)
      return summarizeWaits(results, ms)
    }
    const warmUps = names.includes(REDISSON) ? WARM_UPS_BESIDE_JVM : WARM_UPS
    for (const name of names) {
      workers.set(name, await start(name, PROCESSES))
      // Separate names come first, because a process that starves would not warm up.
      await bounded(callAll(name, 'names', { ms: windowMs / 4 }))
    }
    // In turns, or the first lock would have been idle for minutes when the rounds begin.
    for (let left = warmUps; left > 0; left -= 1) {
      for (const name of names) {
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
