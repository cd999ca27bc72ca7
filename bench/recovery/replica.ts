/** One process of the service. Its callers take their locks in a loop, and record each outcome. */

import { setTimeout as sleep } from 'node:timers/promises'
import { hostNow, until } from '../../test/harness/clocks/host-clock.ts'
import { serveJobs } from '../lib/processes.ts'
import { LIBRARIES, type Library } from './libraries.ts'
import { WORK_MS, type Workload } from './workload.ts'

export interface ReplicaOptions {
  readonly library: Library
  readonly url: string
  readonly workload: Workload
}

/** A caller was granted its lock, a leader started a unit of work, or a call failed. */
export interface Call {
  readonly name: string
  readonly at: number
  /** The code or class of the error, if the call failed. */
  readonly error?: string
}

/** The pause between a caller's calls. Without it, a lock that polls never changes hands. */
const PAUSE_MS = 50

const { library, url, workload } = JSON.parse(process.argv[2]!) as ReplicaOptions
const shutdown = new AbortController()
const calls: Call[] = []
const callers: Promise<void>[] = []
let waitCount = 0
/** While this is set, holders stay in their critical section. */
let isHeld = false
let heldCount = 0

const client = await LIBRARIES[library].open({
  url,
  workload,
  signal: shutdown.signal,
  onWait: () => (waitCount += 1),
})

async function work(name: string): Promise<void> {
  calls.push({ name, at: hostNow() })
  await sleep(WORK_MS)
  if (!isHeld) return
  heldCount += 1
  while (isHeld) await sleep(10)
  heldCount -= 1
}

function recordFailure(name: string, error: unknown): void {
  // A shutdown cancels its own waiters.
  if (shutdown.signal.aborted) return
  const { code, constructor } = Object(error) as { code?: unknown; constructor: { name: string } }
  calls.push({ name, at: hostNow(), error: typeof code === 'string' ? code : constructor.name })
}

async function callRepeatedly(name: string): Promise<void> {
  while (!shutdown.signal.aborted) {
    try {
      await client.run(name, () => work(name))
    } catch (error) {
      recordFailure(name, error)
    }
    await sleep(PAUSE_MS)
  }
}

function startCallers(count: number): void {
  for (const name of workload.names)
    for (let index = 0; index < count; index += 1) callers.push(callRepeatedly(name))
}

process.on('unhandledRejection', (error) => recordFailure('', error))
serveJobs(
  {
    start: () => startCallers(workload.callers),
    /** Starts `count` callers for each name, and returns when all of them wait. */
    async enqueue({ count }: { count: number }) {
      startCallers(count)
      await until(() => waitCount >= callers.length, 'the callers to queue', 10_000, 20)
    },
    /** Returns the number of holders that stay in their critical section. */
    hold(options: { isHeld: boolean }) {
      isHeld = options.isHeld
      return heldCount
    },
    resign: () => client.resign?.(),
    collect: () => calls.splice(0),
    async shutDown() {
      shutdown.abort()
      await Promise.all([client.close?.(), ...callers])
      return calls.splice(0)
    },
  },
  () => {},
)
