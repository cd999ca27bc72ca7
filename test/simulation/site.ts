/** The interface of all simulated coordinators: a single one, and etcd members. */
import type { Backend } from '../../src/contract.ts'
import type { SimulatedRuntime } from '../../src/testing/simulated.ts'
import type { Violation } from '../../verify/history.ts'
import type { MessageFault, SiteFault } from './plan.ts'
import type { Random } from './random.ts'
import type { Inbox, Wire } from './wire.ts'

export interface Site {
  /** Connects a new process. */
  connect(caller: Caller): Ways
  strike(fault: SiteFault): void
  readonly subscriptions: Subscriptions
  /** The number of entries now. */
  entries(): Promise<number>
  /** Violations that were seen here, and that the history does not show. */
  readonly violations: readonly Violation[]
  /** Faults that broke an assumption. */
  readonly excuses: readonly Excuse[]
  /** From this time on, a fence may be smaller than an earlier one. */
  readonly fencingTokensUntil: number
}

/** From `at` on, two may believe at once that they hold, if one of them asked before `until`, and one after `since`. */
export interface Excuse {
  readonly at: number
  readonly until: number
  /** Default: at any time. */
  readonly since?: number
}

export interface Caller {
  readonly inbox: Inbox
  readonly runtime: SimulatedRuntime
  /** Random numbers for this process and this use. */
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
