/**
 * The clock that all processes of a machine share, and the identity that tells one such clock from another.
 *
 * CLOCK_MONOTONIC shows the same number in every process. It starts again with each boot, and a Linux time namespace shifts it. So a store
 * remembers which clock its times came from.
 */
import { BackendError } from '../../errors.ts'
import { bootId, timeNamespace } from '../shared/platform.ts'
import type { ClockReading } from '../engine/lock-table.ts'
import { machineMs } from '../../runtime/runtime.ts'

/** Identifies the clock of a store. Two times are comparable only if both fields are equal. */
export interface ClockIdentity {
  /** Changes with every boot. */
  readonly boot: string
  /** The time namespace. The text has no meaning and is only compared. */
  readonly namespace: string
}

export interface FileClock {
  now(): ClockReading
  readonly identity: ClockIdentity
}

/** Taken when this module is loaded. Other processes use the store as well, and must not see the fake date of a test. */
const { now: readWallMs } = Date

export function machineClock(): FileClock {
  let identity: ClockIdentity | undefined
  let wall: FineWall | undefined
  return {
    now() {
      wall ??= new FineWall(performance.timeOrigin + performance.now() - firstReading())
      // Don't use performance.now() and an offset. A process that is stopped while it reads the two would be behind all others for good,
      // and its entries would end earlier than it thinks.
      const monotonicMs = machineMs()
      return { monotonicMs, wallMs: wall.at(monotonicMs, readWallMs()) }
    },
    get identity() {
      identity ??= { boot: bootId(), namespace: timeNamespace() }
      return identity
    },
  }
}

/** @throws BackendError where processes could not compare their times, and two would hold at once */
function firstReading(): number {
  try {
    return machineMs()
  } catch (cause) {
    throw new BackendError('INVALID_CONFIG', `file: ${(cause as Error).message}`, { cause })
  }
}

/**
 * The wall clock to a microsecond, on a machine that reports whole milliseconds. It is the monotonic clock plus an offset. The offset
 * changes only when somebody sets the wall clock, and each reading says within which millisecond it lies.
 *
 * Fences come from this clock. Otherwise: 1. A store is removed while somebody draws from it, and another one is made.  2. Both grant
 * within one millisecond, with the same fence, and no resource can tell the two holders apart.
 */
export class FineWall {
  #aheadMs: number

  /** @param aheadMs roughly how far the wall clock is ahead of the monotonic clock */
  constructor(aheadMs: number) {
    this.#aheadMs = aheadMs
  }

  /** The two clocks must be read one right after the other. */
  at(monotonicMs: number, wallMs: number): number {
    const fineMs = Math.min(Math.max(monotonicMs + this.#aheadMs, wallMs), wallMs + 0.999)
    this.#aheadMs = fineMs - monotonicMs
    return Math.floor(fineMs * 1000) / 1000
  }
}
