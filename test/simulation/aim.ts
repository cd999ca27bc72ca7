/**
 * Times the faults that are aimed at messages. Most races last for one round trip, and a fault at a
 * random time rarely hits them.
 */

import type { Delivery, Aim, MessageKind, Plan, TimedFault } from './plan.ts'

export class FaultAimer {
  readonly #plan: Plan
  readonly #now: () => number
  readonly #schedule: (fault: TimedFault, atMs: number) => void
  readonly #counts = new Map<Aim['target'], number>()

  constructor(plan: Plan, now: () => number, schedule: (fault: TimedFault, atMs: number) => void) {
    this.#plan = plan
    this.#now = now
    this.#schedule = schedule
  }

  /** Schedules the faults that are aimed at a message that is being sent. */
  handleMessage(sender: string, op: MessageKind, delivery: Delivery): void {
    const { network, faults, faultsUntilMs } = this.#plan
    if (this.#now() >= faultsUntilMs) return
    const { requestMs, replyMs, duplicateAfterMs = 0, lose } = delivery
    const isLate = Math.max(requestMs, replyMs) > network.delayMs + network.jitterMs
    const targets: Aim['target'][] = [op]
    if (isLate || lose || duplicateAfterMs > 0) targets.push('faulty')
    for (const target of targets) {
      const count = (this.#counts.get(target) ?? 0) + 1
      this.#counts.set(target, count)
      for (const fault of faults) {
        if (fault.kind === 'message') continue
        if (fault.aim?.target !== target || fault.aim.messageNumber !== count) continue
        const atMs = this.#now() + Math.max(0, requestMs + duplicateAfterMs + fault.aim.offsetMs)
        // A restarted process keeps its name up to the slash.
        const process = sender.split('/', 1)[0]!
        if (atMs < faultsUntilMs)
          this.#schedule('process' in fault ? { ...fault, process } : fault, atMs)
      }
    }
  }
}
