/** What has happened in a schedule with restarts. Times are milliseconds since its start. */

import type { StoredRecord } from '../../../src/jobs/records.ts'
import type { Span } from '../daily/history.ts'

/** One life of a replica, until it is closed or crashes. */
export interface Process extends Span {
  readonly name: string
  readonly partitions: readonly Span[]
  readonly sightings: Sighting[]
}

/** A reply that has shown records of the job's log: the result of a read, or of a write. */
export interface Sighting {
  readonly sentAt: number
  readonly receivedAt: number
  readonly ids: readonly string[]
}

/** One call of the job's function, until it ends or its signal aborts. */
export interface Run extends Span {
  readonly process: Process
  readonly scheduledAt: number
  readonly attempt: number
  /** When the process sent its last read of the log before the run. */
  readonly readAt: number
  /** What the simulation has done to the run, whatever the library has recorded. */
  ending: 'return' | 'throw' | 'shutdown' | 'crash' | 'lease-lost'
  /** When the function has ended. */
  stoppedAt: number
}

/** A record that the server has added to the job's log, or that a process has sent again. */
export interface Write extends Pick<StoredRecord, 'id' | 'type'> {
  readonly process: Process
  readonly at: number
  /** `NaN` unless the record is that of an attempt. */
  readonly scheduledAt: number
}

export interface RestartHistory {
  /** Without the operator. */
  readonly processes: Process[]
  readonly runs: Run[]
  readonly writes: Write[]
  /** When the server has lost data. */
  readonly losses: number[]
}
