/**
 * Reports what a slow acquisition is waiting for: as an event, or as a process warning if the event
 * has no subscriber. An uncontended lock never runs this code.
 */

import { WarningLimiter } from '../log/warning-limiter.ts'
import { addMs, msBetween } from '../runtime/instant.ts'
import type { Runtime } from '../runtime/runtime.ts'
import type { TimerHandle } from '../runtime/timer-queue.ts'
import { escapeControlChars } from '../util/escape.ts'
import { formatOrdinal, formatElapsed } from '../util/format.ts'
import type { ClientServices } from './client-services.ts'
import { findDeadlock } from './deadlock-detector.ts'
import { countWaiters, toParticipant } from './inspect.ts'
import { channels, emit, type HoldfastEvents } from './lease/events.ts'
import { describeOverdueHolder } from './request/format-owner.ts'
import { isDetachedOwner, isForeignOwner, type Participant } from './request/owner-info.ts'
import { PARENT_PROCESS_LOCK } from './request/owner-metadata.ts'
import { countAhead } from './wait/holder-lookup.ts'
import type { WaitReporter } from './wait/wait-reporter.ts'

type WaitReport = Omit<HoldfastEvents['holdfast:slow-acquire'], 'lockName' | 'kind' | 'waitedMs'>

/**
 * Each topic has its own limit, so that many slow names cannot hide a deadlock or an outage.
 * `expectedWaits` limits only the queries, because those waits are not logged.
 */
type Limiters = Readonly<
  Record<'names' | 'expectedWaits' | 'outages' | 'deadlocks', WarningLimiter>
>

/** Keyed by runtime, because each simulated process has its own. */
const limitersByRuntime = new WeakMap<Runtime, Limiters>()
/**
 * A slow wait is not reported this close to its deadline, because the imminent timeout error gives
 * the same information.
 */
const DEADLINE_MARGIN_MS = 1000
const WAIT_ADVICE = 'If such a wait is normal, set the option wait to the longest acceptable time.'

/** Starts the periodic reports for one waiter. Cancel the returned timer when the wait ends. */
export function watchSlowAcquire(client: ClientServices, reporter: WaitReporter): TimerHandle {
  const wait = reporter.call
  const { options: request, caller } = wait
  const { slowAcquireAfterMs, slowAcquireIntervalMs } = client.limits
  const { name, kind, waitMs } = request
  // Waiting is the purpose of a semaphore or an election, and `wait` says how long is too long.
  const isWaitExpected = kind !== 'lock' || waitMs < Infinity
  const limiters = getLimiters(client.timing.runtime)
  const nameLimiter = isWaitExpected ? limiters.expectedWaits : limiters.names
  let isStopped = false
  const reportWait = async (): Promise<void> => {
    const remainingMs = msBetween(client.timing.timeouts.now(), wait.giveUpAt)
    if (remainingMs < DEADLINE_MARGIN_MS) return
    const hasSubscribers = channels['holdfast:slow-acquire'].hasSubscribers
    const delay = reporter.describeServerDelay()
    const isBehindHolder = delay === undefined
    const subject = delay ?? name
    const limiter = isBehindHolder ? nameLimiter : limiters.outages
    // An expected wait is checked too, because its holder may be an ancestor process. A standby is
    // not: it is normal for it to wait for days, even for its parent.
    const isStandby = isBehindHolder && kind === 'election'
    const isCheckDue = !hasSubscribers && !isStandby && limiter.reserve(subject)
    // With no event to emit, no check due and no held lock that could deadlock, do not query the
    // server. Otherwise each of many waiters would send a needless `inspect`.
    if (!hasSubscribers && !isCheckDue && !PARENT_PROCESS_LOCK && caller.heldLeases.length === 0)
      return
    const report = await fetchWaitReport(client, reporter)
    const deadlock = report?.holders.length
      ? await findDeadlock(client, request, caller.heldLeases, report.holders)
      : undefined
    if (!report || isStopped) return void (isCheckDue && limiter.cancel(subject))
    const message = deadlock ? `${report.message}\n${deadlock.message}` : report.message
    emit('holdfast:slow-acquire', wait.context, () => ({
      lockName: name,
      kind,
      waitedMs: Math.round(wait.waitedMs),
      ...report,
      message,
    }))
    if (hasSubscribers) return
    isStopped = deadlock !== undefined
    if (deadlock && limiters.deadlocks.reserve(deadlock.message))
      client.log.warn(deadlock.code, deadlock.message, caller.stack)
    if (deadlock || !isCheckDue) return
    if (!isBehindHolder) client.log.warn('SLOW_ACQUIRE', message)
    else if (!isWaitExpected) client.log.warn('SLOW_ACQUIRE', `${message}\n${WAIT_ADVICE}`)
  }
  const reportAndReschedule = async (): Promise<void> => {
    // A failed slow-acquire report can be ignored: it is only diagnostic, and if the server is
    // unavailable, the next report says so.
    await reportWait().catch(() => nameLimiter.cancel(name))
    if (!isStopped)
      timer = client.timing.timeouts.scheduleAfter(
        Math.min(10 * wait.waitedMs, slowAcquireIntervalMs),
        startReport,
      )
  }
  const startReport = (): void => void wait.context.runInAsyncScope(reportAndReschedule)
  const reportAt = addMs(wait.startedAt, slowAcquireAfterMs)
  let timer = client.timing.timeouts.scheduleAt(reportAt, startReport)
  return {
    cancel() {
      isStopped = true
      timer.cancel()
    },
  }
}

function getLimiters(runtime: Runtime): Limiters {
  const limiters = limitersByRuntime.get(runtime) ?? {
    names: new WarningLimiter(runtime),
    expectedWaits: new WarningLimiter(runtime),
    outages: new WarningLimiter(runtime),
    deadlocks: new WarningLimiter(runtime),
  }
  limitersByRuntime.set(runtime, limiters)
  return limiters
}

/** Describes the wait. Returns `undefined` if the lock was granted and the reply is in flight. */
async function fetchWaitReport(
  client: ClientServices,
  reporter: WaitReporter,
): Promise<WaitReport | undefined> {
  const wait = reporter.call
  const heading = `waiting for ${escapeControlChars(wait.options.name)}`
  const delay = reporter.describeServerDelay()
  if (delay !== undefined)
    return { message: `${heading}, ${formatElapsed(wait.waitedMs)}: ${delay}`, holders: [] }
  const snapshot = await reporter.inspect()
  if (!snapshot || snapshot.holders.some(({ fencingToken }) => fencingToken === wait.fencingToken))
    return undefined
  const holders = snapshot.holders.map((each) => toParticipant(each, snapshot.capacity))
  // Report at least one waiter: the caller is still waiting, even if its request has just expired
  // and is missing from the snapshot.
  const waiters = Math.max(1, countWaiters(client, snapshot).waiterCount)
  const position = Math.min(Math.max(countAhead(wait, snapshot) - holders.length, 0) + 1, waiters)
  const overdueLines = holders.flatMap((each) => {
    const overdue = describeOverdueHolder(each)
    return overdue
      ? `\n${String(each.owner)} ${overdue}; its lease expires in ${formatElapsed(each.remainingMs)}`
      : []
  })
  const summary = `${heading}: ${formatOrdinal(position)} of ${waiters}, ${formatElapsed(wait.waitedMs)}${formatHolders(holders)}`
  return { message: summary + overdueLines.join(''), position, waiters, holders }
}

function formatHolders([holder, ...others]: readonly Participant[]): string {
  if (!holder) return ''
  const [owner, remaining] = [String(holder.owner), formatElapsed(holder.remainingMs)]
  if (isForeignOwner(holder.owner)) return `; held by ${owner}`
  const otherHolders = others.length > 0 ? ` and ${others.length} more` : ''
  const lease = isDetachedOwner(holder.owner) ? 'detached, expires in' : 'lease'
  return `; held ${formatElapsed(holder.heldMs ?? holder.ageMs)} by ${owner}${otherHolders}, ${lease} ${remaining}`
}
