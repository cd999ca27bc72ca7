/** The interface of all simulated servers: a single server or an etcd cluster. */
import type { Backend } from '../../src/contract.ts'
import type { SimulatedRuntime } from '../../src/testing/simulated.ts'
import type { Violation } from '../../harness/history/history.ts'
import type { MessageFault, SiteFault } from './plan.ts'
import type { Random } from './random.ts'
import type { Inbox, Wire } from './wire.ts'

export interface Site {
  /** Connects a new process. */
  connect(caller: Caller): Ways
  strike(fault: SiteFault): void
  readonly subscriptions: Subscriptions
  /** Returns the current number of requests. */
  entries(): Promise<number>
  /** Violations that were detected here and are not visible in the history. */
  readonly violations: readonly Violation[]
  /** Faults that broke an assumption. */
  readonly excuses: readonly Excuse[]
  /** From this time on, a fencing token may be smaller than an earlier one. */
  readonly fencingTokensUntil: number
}

/**
 * From `at` on, two clients may both assume that they hold the lock, if one requested it before
 * `until` and one after `since`.
 */
export interface Excuse {
  readonly at: number
  readonly until: number
  /** Defaults to no lower bound. */
  readonly since?: number
}

export interface Caller {
  readonly inbox: Inbox
  readonly runtime: SimulatedRuntime
  /** Returns the random stream for this process and purpose. */
  readonly random: (...use: readonly number[]) => Random
  readonly faults: readonly MessageFault[]
  readonly sendsLists: boolean
}

export interface Ways {
  readonly backend: Backend
  readonly wires: readonly Wire[]
}

/** Counts the subscriptions of each process. */
export class Subscriptions {
  readonly #counts = new Map<string, number>()

  of(process: string): number {
    return this.#counts.get(process) ?? 0
  }

  counted(process: string, end: () => void): () => void {
    this.#counts.set(process, this.of(process) + 1)
    let ended = false
    return () => {
      if (ended) return
      ended = true
      this.#counts.set(process, this.of(process) - 1)
      end()
    }
  }
}
