/** Decides when a caller's `wait` ends: a try first gets an answer, and a crowd gets jitter. */

import { addMs, earliest, type TimeoutInstant } from '../../runtime/instant.ts'
import type { TimerHandle } from '../../runtime/timer-queue.ts'
import type { Timing } from '../../runtime/timing.ts'
import type { CallDeadline } from '../request/call-deadline.ts'
import type { ResolvedOptions } from '../request/options.ts'
import type { CallerProgress } from './caller-progress.ts'
import { getLookupDueAt } from './holder-lookup.ts'
import type { Delay } from './lock-delay.ts'

interface TimeoutDeps {
  readonly timing: Timing
  readonly requestTimeoutMs: number
}

/** What a timeout needs of its caller. `Acquisition` documents the members. */
interface TimedCaller {
  readonly options: Pick<ResolvedOptions, 'waitMs'>
  readonly callDeadline: CallDeadline
  readonly callWaitedMs: number
  readonly progress: Pick<CallerProgress, 'outage'>
  readonly delay: Delay | undefined
  readonly ahead: number
  readonly isContended: boolean
  readonly isCrowded: boolean
  readonly isSkipped: boolean
  timeoutAt: TimeoutInstant
  excuseNewServer(): void
  lookUpHolders(): Promise<unknown>
  createError(ahead?: number): Error
}

/** Calls `onTimeout` with the caller's error when `wait` ends while the caller is queued. */
export function scheduleWaitTimeout(
  deps: TimeoutDeps,
  caller: TimedCaller,
  onTimeout: (error: unknown) => void,
  beforeTimeout?: () => void,
): TimerHandle | undefined {
  const { waitMs } = caller.options
  if (waitMs === Infinity) return undefined
  const { timeouts } = deps.timing
  const { waitEndsAt } = caller.callDeadline
  const timeOut = (): void => {
    beforeTimeout?.()
    onTimeout(caller.createError(caller.ahead))
  }
  // A try is never queued, and waits only for the renewal of its own slow grant.
  if (waitMs === 0)
    return timeouts.scheduleAt(addMs(timeouts.now(), deps.requestTimeoutMs), timeOut)
  const lookupAt = getLookupDueAt(waitMs, waitEndsAt)
  const handleDue = (): void => {
    const extension = caller.isContended ? undefined : awaitFirstAnswer(deps, caller, handleDue)
    timer = extension ?? handleWaitEnd(deps, caller, timeOut)
  }
  let timer: TimerHandle | undefined = timeouts.scheduleAt(lookupAt, () => {
    // Without a look-up, the error simply does not name the holder. Under overload, those of the
    // skipped callers of many clients would saturate the server.
    if (timeouts.now() < waitEndsAt && !caller.isSkipped) caller.lookUpHolders().catch(() => {})
    timer = timeouts.scheduleAt(waitEndsAt, handleDue)
  })
  return { cancel: () => timer?.cancel() }
}

/**
 * Keeps a try waiting after its `wait`, if the server has neither answered nor failed yet. No reply
 * wakes a try in the local queue, so it checks again each time that its wait has doubled.
 *
 * @returns The timer that calls `onDue`, or `undefined` if the caller must not wait any longer.
 */
export function awaitFirstAnswer(
  { timing: { timeouts } }: TimeoutDeps,
  caller: TimedCaller,
  onDue: () => void,
): TimerHandle | undefined {
  const { answerDueAt, isContended } = caller.callDeadline
  const hasAnswer = isContended || caller.delay?.isConfirmed === true
  if (timeouts.now() >= answerDueAt || hasAnswer || caller.progress.outage) return undefined
  const checkAt = earliest(answerDueAt, addMs(timeouts.now(), caller.callWaitedMs))
  return timeouts.scheduleAt(checkAt, onDue)
}

/** Calls `timeOut` at once, or in a crowded queue after some jitter. See `CallDeadline`. */
export function handleWaitEnd(
  { timing: { timeouts, runtime } }: TimeoutDeps,
  caller: TimedCaller,
  timeOut: () => void,
): TimerHandle | undefined {
  caller.excuseNewServer()
  if (caller.isCrowded) caller.timeoutAt = caller.callDeadline.addJitter(runtime.random())
  if (timeouts.now() < caller.timeoutAt) return timeouts.scheduleAt(caller.timeoutAt, timeOut)
  timeOut()
  return undefined
}
