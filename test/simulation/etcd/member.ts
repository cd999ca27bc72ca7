/**
 * One member of an etcd cluster: its reachability, its connections, and the clock on which it
 * expires leases as the leader.
 */
import type { SimulatedRuntime } from '../../../src/testing/simulated.ts'
import type { Far } from '../wire.ts'
import type { SimulatedConnection } from './connection.ts'

export class Member implements Far {
  readonly label: string
  readonly endpoint: string
  readonly rate: number
  away: Far['away']
  slowMs = 0
  epoch = 0
  /** The time at which it applied the last change that it sent to a watch. */
  appliedAt = 0
  readonly #waiting: (() => void)[] = []
  #frozen = false
  readonly connections: Set<SimulatedConnection> = new Set()

  readonly #clock: SimulatedRuntime
  readonly #behind: () => void

  constructor(number: number, drift: number, clock: SimulatedRuntime, behind: () => void) {
    this.label = `member ${number}`
    this.endpoint = `http://member-${number}`
    this.rate = 1 + drift
    this.#clock = clock
    this.#behind = behind
  }

  /** Whether the member is paused. */
  get frozen(): boolean {
    return this.#frozen
  }

  freeze(): void {
    this.#frozen = true
  }

  /** Resumes the member, which executes the calls that it received while paused. */
  thaw(): void {
    this.#frozen = false
    for (const work of this.#waiting.splice(0)) work()
  }

  /** Runs `work` now, or when the member resumes. */
  run(work: () => void): void {
    if (this.#frozen) this.#waiting.push(work)
    else work()
  }

  now(): number {
    return this.#clock.monotonicMs()
  }

  /** Kills the member and drops all its connections. */
  die(): void {
    this.away = 'with an error'
    this.epoch += 1
    for (const connection of this.connections) connection.reset()
    this.connections.clear()
  }

  async forget(): Promise<void> {
    this.#behind()
  }

  /** Operators send their commands to the cluster, and not to a member. */
  async evict(): Promise<void> {}
}
