/**
 * The clock that all processes on a host share.
 *
 * CLOCK_MONOTONIC has the same value in every process, but it restarts at each boot, and a Linux
 * time namespace offsets it. A store therefore records which clock its timestamps came from.
 */

import { uptime } from 'node:os'
import { BackendError } from '../../errors/errors.ts'
import type { ClockReading } from '../../queue/expiry.ts'
import { readBootId, readTimeNamespace } from '../../runtime/platform.ts'
import { readMachineClockMs } from '../../runtime/runtime.ts'

/** Identifies the clock of a store. Two times are comparable only if both fields are equal. */
export interface ClockIdentity {
  /** Changes with every boot. */
  readonly boot: string
  /** An opaque identifier of the Linux time namespace. */
  readonly namespace: string
}

export interface FileClock {
  now(): ClockReading
  /** The time since the boot. Unlike the monotonic clock, it includes suspends. */
  readUptimeMs?(): number
  readonly identity: ClockIdentity
}

/**
 * `Date.now`, captured at load time, so that a fake date that a test installs later is not written
 * to a store that other processes share.
 */
const { now: readWallMs } = Date

export function createMachineClock(): FileClock {
  let identity: ClockIdentity | undefined
  let wallClock: PreciseWallClock | undefined
  return {
    now() {
      wallClock ??= new PreciseWallClock(
        performance.timeOrigin + performance.now() - readInitialMonotonicMs(),
      )
      // Do not use performance.now() plus an offset. A process that was paused while measuring the
      // offset would lag permanently, and its leases would expire earlier than it expects.
      const monotonicMs = readMachineClockMs()
      return { monotonicMs, wallMs: wallClock.calibrateAndReadMs(monotonicMs, readWallMs()) }
    },
    readUptimeMs: () => uptime() * 1000,
    get identity() {
      identity ??= { boot: readBootId(), namespace: readTimeNamespace() }
      return identity
    },
  }
}

/**
 * Reads the host's monotonic clock for the first time.
 *
 * @throws `INVALID_CONFIG` if the reading is not comparable between processes, which would break
 *   mutual exclusion.
 */
function readInitialMonotonicMs(): number {
  try {
    return readMachineClockMs()
  } catch (cause) {
    throw new BackendError('INVALID_CONFIG', `file: ${(cause as Error).message}`, { cause })
  }
}

/**
 * A wall clock with microsecond resolution, derived from one that reports whole milliseconds. It is
 * the monotonic clock plus an offset. The offset changes only when the wall clock is set, and each
 * reading bounds it to within a millisecond.
 *
 * Fencing tokens come from this clock. With millisecond resolution, a store that was just removed
 * and its replacement could issue the same token to two holders.
 */
export class PreciseWallClock {
  #offsetMs: number

  /** @param offsetMs - An estimate of the wall clock minus the monotonic clock. */
  constructor(offsetMs: number) {
    this.#offsetMs = offsetMs
  }

  /**
   * Returns the wall time in milliseconds with microsecond resolution, and recalibrates its offset
   * from the monotonic clock. Read `monotonicMs` and `wallMs` back to back.
   */
  calibrateAndReadMs(monotonicMs: number, wallMs: number): number {
    const preciseMs = Math.min(Math.max(monotonicMs + this.#offsetMs, wallMs), wallMs + 0.999)
    this.#offsetMs = preciseMs - monotonicMs
    return Math.floor(preciseMs * 1000) / 1000
  }
}
