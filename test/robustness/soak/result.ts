/** The result of a soak test on one backend. */

import type { BackendName } from './servers.ts'
import type { Comparison, Readings, Sample } from './verdict.ts'

/** The measurements of one client process, or of the server. */
export interface Series {
  readonly source: string
  readonly samples: Sample[]
  comparisons: readonly Comparison[]
}

export interface SoakResult {
  readonly backend: BackendName
  readonly outcome: 'passed' | 'failed' | 'interrupted' | 'not started'
  readonly failures: readonly string[]
  readonly series: readonly Series[]
  /** The server's last readings after all clients have closed. */
  readonly afterClose?: Readings | undefined
}
