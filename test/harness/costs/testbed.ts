/**
 * Real clients of a real server, on simulated time. They neither poll nor renew while that time
 * stands still, and all leases outlast the tests. So a busy machine does not change the counts.
 */

import { setImmediate } from 'node:timers/promises'
import { type Backend, type LockRequest, MAX_CAPACITY } from '../../../src/contract.ts'
import type { Locks } from '../../../src/locks.ts'
import type { Runtime } from '../../../src/runtime/runtime.ts'
import { SimulatedTime } from '../../../src/testing/simulated.ts'
import { HOUR_MS } from '../../../src/util/time-units.ts'
import { connect } from '../connect.ts'
import { countDuring, type Counts } from '../servers/meters.ts'
import type { MeteredServer } from './servers.ts'

export const CLAIM_TIMEOUT_MS: number = HOUR_MS
const TTL_MS = 10 * CLAIM_TIMEOUT_MS
const WAITER_TIMES = { claimTimeoutMs: CLAIM_TIMEOUT_MS, waiterTtlMs: 2 * TTL_MS }
const BATCH_SIZE = 100

/**
 * The first rounds open connections and fill caches: PostgreSQL plans a statement anew for its
 * first five calls.
 */
const WARM_UP_ROUNDS = 6
/** The cost is the median of three more rounds, because one may include a page split. */
export const ROUNDS: number = WARM_UP_ROUNDS + 3

export class Testbed {
  readonly server: MeteredServer
  /** After each timer, this waits for the replies to what the timer has sent. */
  readonly time: SimulatedTime = new SimulatedTime(1, () => this.settle())
  /** Stands for all other clients. It sends only the commands that it is given. */
  readonly crowd: Backend
  readonly #crowdRuntime = this.#createRuntime()
  readonly #backends: Backend[] = []
  readonly #inFlight = new Set<Promise<unknown>>()

  constructor(server: MeteredServer) {
    this.server = server
    this.crowd = this.#createBackend(this.#crowdRuntime)
  }

  connect(): Locks {
    const runtime = this.#createRuntime()
    return connect(this.#createBackend(runtime), { runtime, ttl: TTL_MS, ...WAITER_TIMES })
  }

  /** Lets the crowd request a lock, once for each of `names`, and returns the last request. */
  async enqueue(names: readonly string[], overrides?: Partial<LockRequest>): Promise<LockRequest> {
    const requests = names.map((name) => ({
      name,
      ownerToken: this.#crowdRuntime.token(),
      weight: MAX_CAPACITY,
      capacity: MAX_CAPACITY,
      blocking: true,
      ttlMs: TTL_MS,
      metadata: JSON.stringify({ label: 'as long as real metadata'.padEnd(150) }),
      ...WAITER_TIMES,
      ...overrides,
    }))
    for (let start = 0; start < requests.length; start += BATCH_SIZE) {
      const batch = requests.slice(start, start + BATCH_SIZE)
      const commands = batch.map((request) => ({ op: 'acquire', request }) as const)
      for (const { status } of await Promise.all(this.crowd.execute(commands)))
        if (status !== 'held' && status !== 'waiting') throw new Error(`a request is ${status}`)
    }
    return requests.at(-1)!
  }

  /** Calls `operation` {@link ROUNDS} times, and returns the cost of one call. */
  async measure(operation: () => Promise<unknown>): Promise<Counts> {
    const run = (): Promise<void> => operation().then(() => this.settle())
    const samples: Counts[] = []
    for (let round = 0; round < ROUNDS; round += 1) {
      await this.settle()
      if (round < WARM_UP_ROUNDS) await run()
      else samples.push(await countDuring(this.server.meter, run))
    }
    const getMedian = (unit: string): number =>
      samples.map((counts) => counts[unit]!).sort((a, b) => a - b)[1]!
    return Object.fromEntries(Object.keys(samples[0]!).map((unit) => [unit, getMedian(unit)]))
  }

  /** Waits until no call is in flight, including those that a client makes in the background. */
  async settle(): Promise<void> {
    do {
      await Promise.allSettled(this.#inFlight)
      // A client may collect commands until the next iteration of the event loop.
      await setImmediate()
      await setImmediate()
    } while (this.#inFlight.size > 0)
  }

  async end(): Promise<void> {
    await Promise.all(this.#backends.map((backend) => backend.close()))
    await this.server.clear()
  }

  #createRuntime(): Runtime {
    const runtime = this.time.runtime()
    runtime.shiftWallClock(Date.now() - runtime.wallMs())
    return runtime
  }

  #createBackend(runtime: Runtime): Backend {
    const track = <T>(call: Promise<T>): Promise<T> => {
      this.#inFlight.add(call)
      return call.finally(() => this.#inFlight.delete(call))
    }
    const backend = this.server.createBackend(runtime, track)
    const execute = backend.execute.bind(backend)
    backend.execute = (commands) => execute(commands).map(track)
    this.#backends.push(backend)
    return backend
  }
}
