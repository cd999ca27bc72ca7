/** A contestant's process: `worker.ts <group> <contestant> <location>`. It serves jobs. */

import { setImmediate as nextLoopIteration, setTimeout as sleep } from 'node:timers/promises'
import { type Loop, runLoop } from './contention/workload.ts'
import { Fleet, type Shape } from './growth/workload.ts'
import { type Group, GROUPS } from './lib/contestants/groups.ts'
import { serveJobs } from './lib/processes.ts'
import { median } from './lib/statistics.ts'
import type { Locker, Open, Location } from './peers/shared/speed.ts'
import { serveArrivals, type ServiceJob } from './service/workload.ts'

const [group, name = '', location = ''] = process.argv.slice(2)
const contestants: Readonly<Record<string, Open>> = GROUPS[group as Group]
const open = () => contestants[name]!(JSON.parse(location) as Location)
const contestant = await open()

/**
 * Operations between event loop ticks. A synchronous store would otherwise starve timers and I/O.
 */
const BATCH = 32

interface Turn {
  readonly ms: number
}

interface ConcurrentTurn extends Turn {
  /** The number of concurrent callers. */
  readonly count: number
}

/** The number of acquire/release pairs, their median latency, and their total CPU time. */
export interface Cost {
  readonly pairs: number
  readonly us: number
  readonly cpuUs: number
}

/** The result of the `load` job. */
export interface LoadResult {
  readonly succeeded: number
  readonly failed: number
  readonly elapsedMs: number
  /** The peak resident set size of the process. */
  readonly peakMb: number
  /** Whether calls were still pending at the time limit. */
  readonly isCutOff: boolean
}

interface Load {
  readonly callers: number
  /** Each caller makes one call, and further calls until this time has elapsed. */
  readonly minMs: number
  readonly limitMs: number
}

let nameCount = 0
let fleet: Fleet | undefined

serveJobs(
  {
    /** Runs sequential acquire/release pairs on an uncontended name. */
    async one({ ms }: Turn): Promise<Cost> {
      const before = process.cpuUsage()
      const took = await pairsFor(lockerOf('one'), ms)
      const { user, system } = process.cpuUsage(before)
      return { pairs: took.length, us: median(took) * 1e3, cpuUs: user + system }
    },

    /** Runs concurrent callers, each with sequential pairs on its own name. */
    names({ count, ms }: ConcurrentTurn) {
      const lockers = Array.from({ length: count }, (_, index) => lockerOf(`name-${index}`))
      return tasksFor(lockers, ms)
    },

    /** Runs concurrent callers that loop on a name which other processes use too. */
    loop: (loop: Loop) => runLoop(contestant.locker(loop.name), loop),

    /** Makes each call at its planned time. */
    service: (job: ServiceJob) => serveArrivals(contestant, job),

    grow: (shape: Shape) => (fleet ??= new Fleet(open)).grow(shape),

    takeOutcomes: () => fleet?.takeOutcomes(),

    /** Runs concurrent callers. Each call acquires and releases a name that was never used. */
    async load({ callers, minMs, limitMs }: Load): Promise<LoadResult> {
      const counts = { succeeded: 0, failed: 0 }
      const startedAt = performance.now()
      const runCaller = async (): Promise<void> => {
        do counts[await lockNewName()] += 1
        while (performance.now() - startedAt < minMs)
      }
      const limit = sleep(limitMs, true, { ref: false })
      const finished = Promise.all(Array.from({ length: callers }, runCaller)).then(() => false)
      const isCutOff = await Promise.race([finished, limit])
      const elapsedMs = performance.now() - startedAt
      return { ...counts, elapsedMs, peakMb: process.resourceUsage().maxRSS / 1024, isCutOff }
    },
  },
  () => contestant.close(),
)

/** Returns a locker for a name that is unique to this process. */
function lockerOf(name: string): Locker {
  return contestant.locker(`${name}-${process.pid}`)
}

async function lockNewName(): Promise<'succeeded' | 'failed'> {
  nameCount += 1
  const locker = lockerOf(`load-${nameCount}`)
  try {
    const outcome = await locker.release(await locker.acquire())
    // holdfast and mongo-locks report a failed release as a value. The other libraries throw.
    const hasFailed = outcome === 'lost' || outcome === 'unconfirmed' || outcome === false
    return hasFailed ? 'failed' : 'succeeded'
  } catch {
    // Failures are part of the measurement.
    return 'failed'
  }
}

/** Runs acquire/release pairs for `ms`. Returns the duration of each, in milliseconds. */
async function pairsFor(locker: Locker, ms: number): Promise<number[]> {
  const took: number[] = []
  for (const end = performance.now() + ms; performance.now() < end; await nextLoopIteration()) {
    let last = performance.now()
    for (let index = 0; index < BATCH && last < end; index += 1) {
      await locker.release(await locker.acquire())
      const at = performance.now()
      took.push(at - last)
      last = at
    }
  }
  return took
}

/** Runs one task of sequential pairs for each locker. Returns the pairs per second. */
async function tasksFor(lockers: readonly Locker[], ms: number): Promise<number> {
  const start = performance.now()
  const end = start + ms
  const pairs = lockers.map(async (locker) => {
    let count = 0
    for (; performance.now() < end; count += 1) await locker.release(await locker.acquire())
    return count
  })
  const total = (await Promise.all(pairs)).reduce((sum, each) => sum + each)
  return (total / (performance.now() - start)) * 1e3
}
