/** Runs all checkers on a history. */
import type { History, Violation } from '../history.ts'
import { backed } from './backed.ts'
import { detached } from './detached.ts'
import { exclusion } from './exclusion.ts'
import { fencingTokenOrder } from './fence-order.ts'
import { fifoOrder } from './fifo-order.ts'
import { guardedRegister } from './guarded-register.ts'
import { gracePeriod } from './grace-period.ts'
import { handover } from './handover.ts'
import type { LivenessOptions } from './liveness.ts'
import { liveness } from './liveness.ts'
import { overload } from './overload.ts'
import { owned } from './owned.ts'
import { residue } from './residue.ts'
import type { ToldOptions } from './told-in-time.ts'
import { toldInTime } from './told-in-time.ts'

export interface CheckOptions extends LivenessOptions, ToldOptions {
  /** The names of the registers that check fencing tokens. Other registers may lose updates. */
  readonly guarded: ReadonlySet<string>
}

export function check(history: History, options: CheckOptions): Violation[] {
  return [
    ...exclusion(history),
    ...gracePeriod(history),
    ...backed(history),
    ...detached(history),
    ...fencingTokenOrder(history),
    ...fifoOrder(history),
    ...toldInTime(history, options),
    ...guardedRegister(history, options.guarded),
    ...liveness(history, options),
    ...handover(history),
    ...overload(history),
    ...owned(history),
    ...residue(history),
  ]
}
