/** Runs all checkers on a history. */

import { CaseCounter } from '../exemptions.ts'
import type { History, Violation } from '../history.ts'
import { detached } from './detached.ts'
import { exclusion } from './exclusion.ts'
import { fencedRegister } from './fenced-register.ts'
import { fencingTokenOrder } from './fencing-token-order.ts'
import { fifoOrder } from './fifo-order.ts'
import { grace, type GraceOptions } from './grace.ts'
import { handover } from './handover.ts'
import { leaks } from './leaks.ts'
import { liveness, type LivenessOptions } from './liveness.ts'
import { lockDelay } from './lock-delay.ts'
import { lossDetection, type LossDetectionOptions } from './loss-detection.ts'
import { orphans } from './orphans.ts'
import { overload } from './overload.ts'
import { serverGrant } from './server-grant.ts'

export interface CheckOptions extends GraceOptions, LivenessOptions, LossDetectionOptions {
  /** The names of the registers that check fencing tokens. Other registers may lose updates. */
  readonly fencedRegisters: ReadonlySet<string>
}

export function check(
  history: History,
  options: CheckOptions,
  cases: CaseCounter = new CaseCounter(),
): Violation[] {
  return [
    ...exclusion(history),
    ...grace(history, options, cases),
    ...lockDelay(history, cases),
    ...serverGrant(history, cases),
    ...detached(history, cases),
    ...fencingTokenOrder(history, cases),
    ...fifoOrder(history),
    ...lossDetection(history, options, cases),
    ...fencedRegister(history, options.fencedRegisters),
    ...liveness(history, options, cases),
    ...handover(history),
    ...overload(history),
    ...orphans(history, cases),
    ...leaks(history),
  ]
}
