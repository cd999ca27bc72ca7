/** The results of the benchmark of features, as bench/results/features.json stores them. */

import type { FeatureName } from '../../test/harness/costs/features.ts'
import type { Costs } from '../../test/harness/costs/sample-costs.ts'
import type { ServerKind } from '../../test/harness/costs/servers.ts'

export interface ContestantResult {
  /** `holdfast`, `release`, or the title of a peer. */
  readonly name: string
  /** One entry for each size. */
  readonly costs: readonly Costs[]
}

export interface FeatureResult {
  readonly feature: FeatureName
  readonly sizes: readonly number[]
  /** The first one is holdfast. */
  readonly contestants: readonly ContestantResult[]
}

export interface FeaturesResult {
  readonly group: ServerKind
  /** The Node.js version and the number of cores. */
  readonly machine: string
  readonly features: readonly FeatureResult[]
}
