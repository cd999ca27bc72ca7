/** A service of three replicas that use one lock library. */

import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { sleep, until } from '../../test/harness/clocks/host-clock.ts'
import { home } from '../lib/home.ts'
import { Worker } from '../lib/processes.ts'
import { LIBRARIES, type Library } from './libraries.ts'
import type { Call, ReplicaOptions } from './replica.ts'
import { getLongestGap } from './results.ts'
import { WORK_MS } from './workload.ts'

export const REPLICA_COUNT = 3

const PROGRAM = fileURLToPath(new URL('replica.ts', import.meta.url))
/** The callers of each name in the replica that only waits. */
const WAITER_COUNT = 10
/** A replica that takes longer to shut down is killed, as an orchestrator would do. */
const GRACE_PERIOD_MS = 10_000

// A run starts hundreds of replicas, and compiling their code would take most of its CPU time.
process.env['NODE_COMPILE_CACHE'] ??= join(home, 'compile-cache')

interface Replica {
  readonly worker: Worker
  lastGrantAt: number
}

/** Only one method may be in flight at a time. */
export class Service {
  readonly #options: ReplicaOptions
  readonly #calls: Call[] = []
  readonly #replicas: Replica[] = []
  /** Every process that was started, including those that have left the service. */
  readonly #workers: Worker[] = []
  #isEnded = false

  constructor(options: ReplicaOptions) {
    this.#options = options
  }

  get library(): Library {
    return this.#options.library
  }

  /** The library's default TTL for this service's workload. */
  get ttlMs(): number {
    const { library, workload } = this.#options
    return LIBRARIES[library].defaultTtlMs[workload.kind]!
  }

  /** Starts the processes of the replicas, one at a time. They stay idle until `start`. */
  async launch(): Promise<void> {
    while (this.#replicas.length < REPLICA_COUNT)
      this.#replicas.push({ worker: await this.#startWorker(), lastGrantAt: 0 })
  }

  /** Starts the callers, and resolves when the service is active. */
  async start(): Promise<void> {
    await Promise.all(this.#replicas.map(({ worker }) => worker.call('start')))
    const isReady = async (): Promise<boolean> => {
      await this.collect()
      return this.isActive(0)
    }
    await until(isReady, `the first calls of ${this.library}`, 30_000, 100).catch((cause) => {
      const errors = Object.keys(this.countFailures(0, Infinity)).join(', ') || 'none'
      throw new Error(`${this.library} got no lock in a replica (errors: ${errors})`, { cause })
    })
  }

  /** Shuts the oldest replica down gracefully, and starts a new one. */
  async replaceReplica(): Promise<void> {
    const { worker } = this.#replicas.shift()!
    const timer = setTimeout(() => void worker.kill(), GRACE_PERIOD_MS)
    // The calls of a killed replica are lost, which can only lengthen the measured stall.
    this.#calls.push(...(await worker.call<Call[]>('shutDown').catch(() => [])))
    clearTimeout(timer)
    await worker.end()
    await this.#addReplica()
  }

  /**
   * Starts an additional replica whose callers all wait. To keep them waiting, the current holders
   * stay in their critical sections until `resume`.
   */
  async addWaitingReplica(): Promise<Worker> {
    const { names, permits } = this.#options.workload
    const worker = await this.#startWorker()
    const isFull = async (): Promise<boolean> =>
      (await this.#hold(true)).reduce((sum, count) => sum + count) === names.length * permits
    await until(isFull, 'a holder for every permit', 10_000, 50)
    await worker.call('enqueue', { count: WAITER_COUNT })
    // A library that polls reports a waiter before its first attempt.
    await sleep(200)
    return worker
  }

  /**
   * Removes a replica from the service that has just been granted a lock or been elected, so that
   * nearly all of its TTL is left. All holders stay in their critical sections until `resume`.
   */
  async takeHolder(): Promise<Worker> {
    if (this.#options.workload.kind === 'election') {
      await Promise.all(this.#replicas.map(({ worker }) => worker.call('resign')))
      // Until its last unit of work has ended, the old leader would count as a holder.
      await sleep(2 * WORK_MS)
    }
    let index = -1
    const hasHolder = async (): Promise<boolean> => {
      index = (await this.#hold(true)).findIndex((count) => count > 0)
      return index >= 0
    }
    await until(hasHolder, 'a holder', 10_000, 20)
    return this.#replicas.splice(index, 1)[0]!.worker
  }

  async resume(): Promise<void> {
    await this.#hold(false)
  }

  /** Fetches the calls that were recorded since the last time. */
  async collect(): Promise<void> {
    for (const replica of this.#replicas) {
      const calls = await replica.worker.call<Call[]>('collect')
      this.#calls.push(...calls)
      replica.lastGrantAt = calls.findLast(({ error }) => !error)?.at ?? replica.lastGrantAt
    }
  }

  /** Whether every replica has got a lock after `since`. In an election, a leader suffices. */
  isActive(since: number): boolean {
    const activeCount = this.#replicas.filter(({ lastGrantAt }) => lastGrantAt > since).length
    return activeCount >= (this.#options.workload.kind === 'election' ? 1 : this.#replicas.length)
  }

  /** Returns the longest time in which one of the locks was granted to no replica. */
  getLongestStallMs(from: number, to: number): number {
    const stalls = this.#options.workload.names.map((name) => {
      const grants = this.#calls.filter((call) => call.name === name && !call.error)
      return getLongestGap(
        grants.map(({ at }) => at),
        from,
        to,
      )
    })
    return Math.max(...stalls)
  }

  /** Counts the failed calls by error. */
  countFailures(from: number, to: number): Record<string, number> {
    const counts: Record<string, number> = {}
    for (const { error, at } of this.#calls)
      if (error && at >= from && at <= to) counts[error] = (counts[error] ?? 0) + 1
    return counts
  }

  end(): void {
    this.#isEnded = true
    for (const worker of this.#workers) void worker.kill()
  }

  /** Returns, for each replica, the number of holders that stay in their critical section. */
  #hold(isHeld: boolean): Promise<number[]> {
    return Promise.all(this.#replicas.map(({ worker }) => worker.call<number>('hold', { isHeld })))
  }

  async #addReplica(): Promise<void> {
    const worker = await this.#startWorker()
    await worker.call('start')
    this.#replicas.push({ worker, lastGrantAt: 0 })
  }

  async #startWorker(): Promise<Worker> {
    const args = [...process.execArgv, '--no-warnings', PROGRAM, JSON.stringify(this.#options)]
    const worker = await Worker.start(process.execPath, args)
    this.#workers.push(worker)
    if (this.#isEnded) void worker.kill()
    return worker
  }
}
