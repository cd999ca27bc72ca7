import type { ClockIdentity, FileClock } from '../../../../src/backends/file/clock.ts'

/** A host clock that a test controls. Backends that share it behave as if on the same host. */
export interface FakeClock extends FileClock {
  advance(ms: number): void
  /** Moves the wall clock forward, or backward if `ms` is negative. */
  shiftWallClock(ms: number): void
  /** Simulates a reboot after `offMs` of downtime. */
  reboot(offMs?: number): void
  /** Returns this host's clock as seen from another time namespace. */
  elsewhere(namespace: string): FileClock
}

/** 1 January 2026. */
const START_WALL_MS = 1_767_225_600_000

export function fakeClock(): FakeClock {
  let monotonicMs = 5_000_000
  let wallMs = START_WALL_MS
  let boots = 1
  const identity = (namespace: string): ClockIdentity => ({ boot: `boot-${boots}`, namespace })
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
    reboot(offMs = 0) {
      boots += 1
      monotonicMs = 1000
      wallMs += offMs
    },
    elsewhere(namespace) {
      return {
        now,
        get identity() {
          return identity(namespace)
        },
      }
    },
  }
}
