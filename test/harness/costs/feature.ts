/** The definition of a feature, for the budgets and for the benchmark. */

import type { ServerKind } from './servers.ts'
import type { Stage } from './stage.ts'
import type { Testbed } from './testbed.ts'

/** One use of a feature. It can be repeated. */
export interface Operation {
  /** Precedes each `run`, and is not measured. */
  before?(): Promise<unknown>
  /** Rejects if the feature has not done its work. */
  run(): Promise<unknown>
}

/** Opens the clients of one contestant. */
export type Prepare = (stage: Stage) => Operation | Promise<Operation>

/** Stores what a feature finds on the server. All contestants share it. */
export type Fill = (testbed: Testbed, size: number) => Promise<unknown>

export interface Feature {
  /** `N` stands for the size. */
  readonly title: string
  readonly usualSize: number
  /** The fewest sequential round trips that any client needs, once it is connected. */
  readonly limit: number
  /** @defaultValue Redis, etcd and PostgreSQL */
  readonly servers?: readonly ServerKind[]
  /** What an operation is, if not a call in this process. */
  readonly kind?: 'process' | 'period'
  readonly fill?: Fill
  readonly prepare: Prepare
}

export function getSizes({ usualSize }: Feature): number[] {
  return [usualSize, 10 * usualSize, 100 * usualSize]
}
