/**
 * The worker process that `workers.ts` starts. It runs the functions that a test sends.
 *
 * It runs from source, on any Node that the package supports. It uses the built package in `dist/`.
 */

import { readFileSync, writeFileSync } from 'node:fs'
import { setImmediate as nextTick } from 'node:timers/promises'
import * as holdfast from '../../../dist/index.js'
import { serve } from '../../harness/processes/serve.ts'

/** The setup of a worker. It is the only argument of the process, as JSON. */
export interface WorkerSetup {
  readonly url: string
  readonly options: holdfast.ConnectOptions
}

interface CriticalSectionOptions {
  readonly name: string
  /** A file that contains a counter, protected only by the lock. */
  readonly counterFile?: string
  readonly count?: number
  readonly label?: string
}

/** The first parameter of each function that a test sends to a worker. */
export class WorkerContext {
  readonly holdfast: typeof holdfast = holdfast
  /** Dynamic `import`, which a serialized function cannot call directly. */
  readonly importModule = (module: string): Promise<unknown> => import(module)
  readonly locks: holdfast.Locks
  /** The leases from `acquire` and `tryAcquire`, by the name of the lock. */
  readonly leases: Map<string, holdfast.Lease> = new Map()
  /** Values that a test needs again in a later call. */
  readonly state: Map<string, unknown> = new Map()
  /** Set this to stop `runCriticalSections` early. */
  shouldStop = false
  /** Called inside each critical section. */
  onCriticalSection: () => void | Promise<void> = () => {}

  constructor({ url, options }: WorkerSetup) {
    this.locks = holdfast.connect(url, options)
  }

  /** Acquires `name` and returns the fencing token. */
  async acquire(name: string, options: holdfast.AcquireOptions = {}): Promise<number> {
    const lease = await this.locks.acquire(name, options)
    this.leases.set(name, lease)
    return Number(lease.fencingToken)
  }

  /** Returns whether the lock was acquired. */
  async tryAcquire(name: string): Promise<boolean> {
    const lease = await this.locks.tryAcquire(name)
    if (lease) this.leases.set(name, lease)
    return lease !== undefined
  }

  release(name: string): Promise<'released' | 'lost' | 'unconfirmed'> {
    return this.leases.get(name)!.release()
  }

  /**
   * Increments the counter under the lock, `count` times or until `shouldStop` is set. Returns the
   * number of completed sections.
   */
  async runCriticalSections({
    name,
    counterFile,
    count = Infinity,
    label,
  }: CriticalSectionOptions): Promise<number> {
    for (let completed = 0; completed < count; completed += 1) {
      if (this.shouldStop) return completed
      await this.locks.run(name, label === undefined ? {} : { label }, async () => {
        if (counterFile !== undefined) {
          const value = Number(readFileSync(counterFile, 'utf8'))
          // Yield, so that other workers would interleave here if the lock failed.
          await nextTick()
          // Overwrite with a fixed width, so that a reader never sees a partial number.
          writeFileSync(counterFile, String(value + 1).padStart(12), { flag: 'r+' })
        }
        await this.onCriticalSection()
      })
    }
    return count
  }
}

/** Serves the test's calls until the test process disconnects. */
function main(setup: WorkerSetup): void {
  const context = new WorkerContext(setup)
  const evaluate = (source: string, arg: unknown): unknown => {
    // eslint-disable-next-line typescript/no-implied-eval -- the test's own function, as text
    const fn = new Function(`return (${source})`)() as (
      context: WorkerContext,
      arg: unknown,
    ) => unknown
    return fn(context, arg)
  }
  serve(evaluate, () => false)
}

const setup = process.argv[2]
if (setup !== undefined && process.argv[1]?.endsWith('worker.ts'))
  main(JSON.parse(setup) as WorkerSetup)
