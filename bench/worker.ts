/** One process of a benchmark: `worker.ts <group> <contestant> <place>`. main.ts sends it jobs. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { Locker, Open, Place } from './lib/contestant.ts'
import type { Group } from './lib/groups.ts'
import { GROUPS } from './lib/groups.ts'
import { median, now, serve } from './lib/processes.ts'

const [group, name = '', place = ''] = process.argv.slice(2)
const contestants: Readonly<Record<string, Open>> = GROUPS[group as Group]
const contestant = await contestants[name]!(JSON.parse(place) as Place)

/** How many names `names` locks at once. */
const NAMES = 64
/** After this many operations, timers and sockets get a turn. A store that answers at once would starve them. */
const BATCH = 32

interface Turn {
  readonly ms: number
}

/** How many pairs there were, the median of their times, and the CPU time of this process for all of them. */
export interface Cost {
  readonly pairs: number
  readonly us: number
  readonly cpuUs: number
}

let held: unknown
let waiting: readonly Promise<number>[] = []

serve(
  {
    /** One pair after the other, on a name that no other process wants. */
    async one({ ms }: Turn): Promise<Cost> {
      const before = process.cpuUsage()
      const took = await pairsFor(lockerOf('one'), ms)
      const { user, system } = process.cpuUsage(before)
      return { pairs: took.length, us: median(took) * 1e3, cpuUs: user + system }
    },

    /** 64 tasks, each on a name of its own, one pair after the other. */
    async names({ ms }: Turn) {
      const lockers = Array.from({ length: NAMES }, (_, index) => lockerOf(`name-${index}`))
      const start = performance.now()
      const pairs = await tasksFor(lockers, ms)
      return (pairs / (performance.now() - start)) * 1e3
    },

    /** So many callers want one name once. */
    async crowd({ count }: { readonly count: number }) {
      const locker = contestant.locker('crowd')
      await Promise.all(
        Array.from({ length: count }, async () => locker.release(await locker.acquire())),
      )
    },

    /** Take the name that everybody wants. */
    async hold() {
      held = await contestant.locker('queue').acquire()
    },
    /** Add waiters for that name. Each releases as soon as it holds. */
    wait({ count }: { readonly count: number }) {
      const locker = contestant.locker('queue')
      waiting = Array.from({ length: count }, async () => {
        const lock = await locker.acquire()
        const at = now()
        await locker.release(lock)
        return at
      })
    },
    /** Release the name. Returns when that began. */
    async release() {
      const at = now()
      await contestant.locker('queue').release(held)
      return at
    },
    /** When the last waiter held. */
    served: async () => Math.max(...(await Promise.all(waiting))),
  },
  () => contestant.close(),
)

/** For a name that only this process wants. */
function lockerOf(name: string): Locker {
  return contestant.locker(`${name}-${process.pid}`)
}

/** The duration of each pair, in milliseconds. */
async function pairsFor(locker: Locker, ms: number): Promise<number[]> {
  const took: number[] = []
  for (const end = performance.now() + ms; performance.now() < end; await nextTurn()) {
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

/** One task for each of `lockers` runs pair after pair. Returns the number of pairs of all tasks. */
async function tasksFor(lockers: readonly Locker[], ms: number): Promise<number> {
  const end = performance.now() + ms
  const pairs = lockers.map(async (locker) => {
    let count = 0
    for (; performance.now() < end; count += 1) await locker.release(await locker.acquire())
    return count
  })
  return (await Promise.all(pairs)).reduce((sum, each) => sum + each)
}
