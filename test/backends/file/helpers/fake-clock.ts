import type { ClockIdentity, FileClock } from '../../../../src/backends/file/clock.ts'

/** The clock of a machine, controlled by a test. All backends with the same clock are on the same machine. */
export interface FakeClock extends FileClock {
  advance(ms: number): void
  /** Set the wall clock: forward, or back if negative. */
  shiftWallClock(ms: number): void
  /** Restart the machine, which was off for `offMs`. */
  reboot(offMs?: number): void
  /** The same machine, seen from another time namespace. */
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
