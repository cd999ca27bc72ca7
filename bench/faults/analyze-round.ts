/** Counts the stale writes of one round, and decides whether the data stayed correct. */

import type { Resource } from './resource.ts'

/** What happened to the data, from the best outcome to the worst. */
export const OUTCOMES = ['no takeover', 'correct', 'locked out', 'overwritten'] as const

/** The result of one round. A write is stale if it is sent after the next holder's grant. */
export interface Round {
  /** The stale writes whose check began after the takeover, and so passed wrongly. */
  readonly afterWrongCheck: number
  /** The stale writes whose check began before the takeover. No check can prevent those. */
  readonly inProgress: number
  /** Whether the old holder's last check still passed wrongly. */
  readonly isUndetected: boolean
  /** Whether a process crashed, because its library threw an uncatchable error. */
  readonly hasCrashed: boolean
  /**
   * - `no takeover`: only one process ever held the lock.
   * - `correct`: no stale write was accepted after a write of the new holder.
   * - `locked out`: every write of the new holder was rejected.
   * - `overwritten`: a stale write was accepted after a write of the new holder.
   */
  readonly data: (typeof OUTCOMES)[number]
}

export function analyzeRound({ grants, checks, writes }: Resource, hasCrashed: boolean): Round {
  const [first, takeover] = grants
  if (!first || !takeover)
    return {
      afterWrongCheck: 0,
      inProgress: 0,
      isUndetected: false,
      hasCrashed,
      data: 'no takeover',
    }
  const stale = writes.filter(
    ({ process, sentAt }) => process === first.process && sentAt > takeover.at,
  )
  const afterWrongCheck = stale.filter(({ checkStartedAt }) => checkStartedAt > takeover.at).length
  const lastCheck = checks.findLast(({ process }) => process === first.process)
  const newDataIndex = writes.findIndex(
    ({ process, isAccepted }) => process === takeover.process && isAccepted,
  )
  const isOverwritten = stale.some(
    (write) => write.isAccepted && writes.indexOf(write) > newDataIndex,
  )
  const outcomeOfNewData = isOverwritten ? 'overwritten' : 'correct'
  return {
    afterWrongCheck,
    inProgress: stale.length - afterWrongCheck,
    isUndetected: afterWrongCheck > 0 && lastCheck?.hasPassed === true && !hasCrashed,
    hasCrashed,
    data: newDataIndex === -1 ? 'locked out' : outcomeOfNewData,
  }
}
