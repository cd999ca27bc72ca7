/**
 * One member of an etcd cluster: its reachability, its connections, and the clock on which it
 * expires leases as the leader.
 */

import type { SimulatedRuntime } from '../../../src/testing/simulated.ts'
import type { RemoteNode } from '../wire.ts'

export class Member implements RemoteNode {
  readonly label: string
  readonly endpoint: string
  readonly rate: number
  outage: RemoteNode['outage']
  slowMs = 0
  epoch = 0
  /** The time at which it applied the last change that it sent to a watch. */
  appliedAt = 0
  readonly #pendingWork: (() => void)[] = []
  #isPaused = false
  readonly connections: Set<{ reset(): void }> = new Set()

  readonly #clock: SimulatedRuntime
  readonly #onTrigger: () => void

  constructor(number: number, drift: number, clock: SimulatedRuntime, onTrigger: () => void) {
    this.label = `member ${number}`
    this.endpoint = `http://member-${number}`
    this.rate = 1 + drift
    this.#clock = clock
    this.#onTrigger = onTrigger
  }

  /** Whether the member is paused. */
  get isPaused(): boolean {
    return this.#isPaused
  }

  pause(): void {
    this.#isPaused = true
  }

  /** Resumes the member, which executes the calls that it received while paused. */
  resume(): void {
    this.#isPaused = false
    for (const work of this.#pendingWork.splice(0)) work()
  }

  /** Runs `work` now, or when the member resumes. */
  run(work: () => void): void {
    if (this.#isPaused) this.#pendingWork.push(work)
    else work()
  }

  now(): number {
    return this.#clock.monotonicMs()
  }

  /** Kills the member and drops all its connections. */
  crash(): void {
    this.outage = 'with an error'
    this.epoch += 1
    for (const connection of this.connections) connection.reset()
    this.connections.clear()
  }

  async loseData(): Promise<void> {
    this.#onTrigger()
  }
}
