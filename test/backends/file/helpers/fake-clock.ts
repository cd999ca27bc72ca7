import type { ClockIdentity, FileClock } from '../../../../src/backends/file/clock.ts'

/** A host clock that a test controls. Backends that share it behave as if on the same host. */
export interface FakeClock extends FileClock {
  advance(ms: number): void
  /** Moves the wall clock forward, or backward if `ms` is negative. */
  shiftWallClock(ms: number): void
  /** Simulates a reboot after `downtimeMs`. */
  reboot(downtimeMs?: number): void
  /** Returns this host's clock as seen from another time namespace. */
  inTimeNamespace(namespace: string): FileClock
}

/** 1 January 2026. */
const START_WALL_MS = 1_767_225_600_000

export function fakeClock(): FakeClock {
  let monotonicMs = 5_000_000
  let wallMs = START_WALL_MS
  let bootCount = 1
  const identity = (namespace: string): ClockIdentity => ({ boot: `boot-${bootCount}`, namespace })
  const now = (): { monotonicMs: number; wallMs: number } => ({ monotonicMs, wallMs })
  return {
    now,
    get identity() {
      return identity('one')
    },
    advance(ms) {
      monotonicMs += ms
      wallMs += ms
    },
    shiftWallClock(ms) {
      wallMs += ms
    },
    reboot(downtimeMs = 0) {
      bootCount += 1
      monotonicMs = 1000
      wallMs += downtimeMs
    },
    inTimeNamespace(namespace) {
      return {
        now,
        get identity() {
          return identity(namespace)
        },
      }
    },
  }
}
