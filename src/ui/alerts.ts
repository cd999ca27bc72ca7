/** Detects problems with locks and jobs, and describes them as alerts, most severe first. */
import { formatCount, formatDuration, formatElapsed } from '../util/format.ts'
import type {
  Alert,
  Incident,
  JobRow,
  LockDisplayState,
  WatchedLock,
  PastHold,
  PageParticipant,
} from './api-types.ts'
import { isStuck } from './api-types.ts'
import { getHoldingProcess } from './lock.ts'

/**
 * How long a lock must have had waiters to raise a `slow` alert. No alert is raised while that time
 * is within twice the lock's median wait.
 */
const LONG_WAIT_MS = 60_000
/**
 * A lock's typical wait and hold times are medians over its 20 most recent holds. With fewer than 3
 * holds, they are unknown.
 */
const MIN_MEDIAN_SAMPLES = 3
const MAX_MEDIAN_SAMPLES = 20
/** How many jobs an alert about several of them names. */
const MAX_NAMED_JOBS = 5

type LockAlert = Alert<LockDisplayState>

/** Alerts by lock key. Locks with a common cause share one alert. */
export type AlertsByLockKey = ReadonlyMap<string, LockAlert>

type PastHoldsByLock = ReadonlyMap<string, readonly PastHold[]>

/**
 * Returns the most severe alert for each lock that has a problem.
 *
 * @param getPastHolds - Returns the last day's holds by lock key. Called only if a wait is long.
 */
export function detectAlerts(
  locks: readonly WatchedLock[],
  now: number,
  getPastHolds: () => PastHoldsByLock,
): AlertsByLockKey {
  const alerts = new Map<string, LockAlert>()
  /** Keeps only the first alert for each lock, so checks must run in order of severity. */
  const raise = (all: readonly WatchedLock[], description: Omit<LockAlert, 'lockKey'>): void => {
    const alert = { lockKey: all[0]!.key, ...description }
    for (const { key } of all) if (!alerts.has(key)) alerts.set(key, alert)
  }
  const formatAge = ({ since }: PageParticipant): string => formatElapsed(now - since)

  for (const affected of groupMissedRenewalsByHost(locks)) {
    const { holder, lock } = affected[0]!
    const [next] = lock.waiters
    const then = next ? `${next.displayName} gets ${lock.name}` : `${lock.name} is free`
    const details =
      `The last renewal was ${formatElapsed(holder.sinceRenewalMs!)} ago: ${holder.missedRenewalCause}. ` +
      `Unless that changes, ${then} in ${formatElapsed(holder.expiresAt - now)}.` +
      (affected.length > 1 ? ` ${formatCount(affected.length)} locks are affected.` : '')
    const [processes, labels] = [
      new Set(affected.map((each) => each.holder.hostAndPid)).size,
      new Set(affected.map((each) => each.holder.displayName)).size,
    ]
    const host = getHost(holder)
    const description =
      processes === 1
        ? {
            subject: labels === 1 ? holder.displayName : holder.hostAndPid,
            summary: 'has stopped renewing.',
            process: holder.hostAndPid,
          }
        : {
            subject: `${processes} processes of ${host}`,
            summary: 'have stopped renewing.',
            process: host,
          }
    raise(
      affected.map((each) => each.lock),
      { state: 'stuck', ...description, details },
    )
  }
  const chains = findWaitChains(locks)
  for (const chain of chains) {
    const [{ name }, next] = chain
    if (chain.at(-1) !== chain[0]) continue
    raise(chain, {
      state: 'deadlock',
      subject: name,
      summary: `and ${next.name} wait for each other.`,
      details: '',
    })
  }
  for (const lock of locks) {
    const [holder] = lock.holders
    if (holder?.jobRun !== 'overdue') continue
    raise([lock], {
      state: 'overdue',
      subject: lock.name,
      summary: 'is overdue.',
      details: `${holder.displayName} has been running this job for ${formatAge(holder)}. No other run can start until it ends.`,
    })
  }
  for (const affected of groupLongWaitsByHolder(locks, now, getPastHolds)) {
    const [{ lock, firstWaiter, contendedSince, medianHoldMs }] = affected as [LongWait]
    const [holder] = lock.holders
    const process = getHoldingProcess(holder)
    const callers = affected.reduce((sum, each) => sum + each.lock.waiterCount, 0)
    const waitersText = callers === 1 ? firstWaiter.displayName : formatCount(callers, 'caller')
    const details = [
      contendedSince < firstWaiter.since
        ? `Callers have been waiting for ${formatElapsed(now - contendedSince)}, and some have timed out or canceled.`
        : `${callers > 1 ? 'The first' : 'It'} has waited for ${formatAge(firstWaiter)}.`,
      holder
        ? `${holder.displayName} has held ${affected.length > 1 ? lock.name : 'it'} for ${formatAge(holder)}.`
        : 'The lock has no holder.',
      holder && describeIfDetached(holder, now),
      medianHoldMs !== undefined &&
        `A hold usually takes ${medianHoldMs < 60_000 ? formatDuration(medianHoldMs) : formatElapsed(medianHoldMs)}.`,
    ]
    const description =
      affected.length > 1
        ? {
            subject: holder!.displayName,
            summary: `keeps ${waitersText} of ${formatCount(affected.length)} locks waiting.`,
          }
        : { subject: lock.name, summary: `keeps ${waitersText} waiting.` }
    raise(
      affected.map((each) => each.lock),
      {
        state: 'slow',
        ...description,
        details: details.filter(Boolean).join(' '),
        ...(process !== undefined && { process }),
      },
    )
  }
  for (const [lock, next] of chains) {
    const [holder] = next.holders
    const details = holder
      ? `${holder.displayName} has held that lock for ${formatAge(holder)}. ${describeIfDetached(holder, now)}`.trimEnd()
      : ''
    raise([lock], {
      state: 'blocked',
      subject: lock.name,
      summary: `waits for ${next.name}.`,
      details,
    })
  }
  for (const lock of locks)
    if (lock.error !== undefined)
      raise([lock], {
        state: 'unreadable',
        subject: lock.name,
        summary: 'cannot be read.',
        details: lock.error,
      })
  return alerts
}

/** How the alerts about jobs describe one job, and several. */
const JOB_PROBLEMS = [
  { state: 'missed', one: 'has missed a run.', many: 'have missed a run.', explain: explainMiss },
  { state: 'failing', one: 'is failing.', many: 'are failing.', explain: explainFailure },
] as const

/** Returns one alert for all missed jobs and one for all failing ones, which often share a cause. */
export function detectJobAlerts(jobs: readonly JobRow[], now: number): Alert[] {
  return JOB_PROBLEMS.flatMap(({ state, one, many, explain }) => {
    const affected = jobs.filter((job) => job.state === state)
    const [first] = affected
    if (!first) return []
    const names = affected.slice(0, MAX_NAMED_JOBS).map(({ name }) => name)
    const description =
      affected.length === 1
        ? { search: first.name, subject: first.name, summary: one, details: explain(first, now) }
        : {
            search: state,
            subject: formatCount(affected.length, 'job'),
            summary: many,
            details: names.join(', ') + (affected.length > names.length ? ' and others.' : '.'),
          }
    return { state, lockKey: '', ...description }
  })
}

function explainMiss({ dueAt = 0 }: JobRow, now: number): string {
  return `It has been due for ${formatElapsed(now - dueAt)}. Check that a replica or an external scheduler starts it. If the job no longer exists, remove it with holdfast job remove.`
}

function explainFailure({ lastFailure }: JobRow, now: number): string {
  if (!lastFailure) return ''
  const { attempt, finishedAt, owner, reason } = lastFailure
  return `Attempt ${attempt} failed ${formatElapsed(now - finishedAt)} ago on ${owner}: ${reason}.`
}

function describeIfDetached({ isDetached, expiresAt }: PageParticipant, now: number): string {
  return isDetached
    ? `The lease is detached, and expires in ${formatElapsed(expiresAt - now)}.`
    : ''
}

/** Groups the holders that missed a renewal by host, most contended lock first. */
function groupMissedRenewalsByHost(
  locks: readonly WatchedLock[],
): Iterable<readonly { readonly lock: WatchedLock; readonly holder: PageParticipant }[]> {
  const affected = locks.flatMap((lock) => {
    return lock.holders
      .filter(({ sinceRenewalMs }) => sinceRenewalMs !== undefined)
      .map((holder) => ({ lock, holder }))
  })
  const byWaiting = affected.sort((a, b) => b.lock.waiterCount - a.lock.waiterCount)
  return Map.groupBy(byWaiting, ({ holder }) => getHost(holder)).values()
}

function getHost({ hostAndPid }: PageParticipant): string {
  return hostAndPid.replace(/ pid \d+$/, '')
}

interface LongWait {
  readonly lock: WatchedLock
  /** The waiter at the head of the queue. */
  readonly firstWaiter: PageParticipant
  /**
   * Since when the lock has continuously had waiters. This can predate the current first waiter,
   * because earlier waiters may have timed out.
   */
  readonly contendedSince: number
  /** The lock's median hold time. */
  readonly medianHoldMs: number | undefined
}

/** Groups locks with unusually long waits by the holding process, longest wait first. */
function groupLongWaitsByHolder(
  locks: readonly WatchedLock[],
  now: number,
  getPastHolds: () => PastHoldsByLock,
): Iterable<readonly LongWait[]> {
  const long = locks.flatMap((lock) => {
    const first = lock.waiters.find(({ isCandidate }) => !isCandidate)
    const { contendedSince = now } = lock
    return first && now - contendedSince >= LONG_WAIT_MS
      ? [{ lock, firstWaiter: first, contendedSince }]
      : []
  })
  if (long.length === 0) return []
  const all = getPastHolds()
  const affected = long.flatMap((wait) => {
    const past = (all.get(wait.lock.key) ?? []).slice(-MAX_MEDIAN_SAMPLES)
    const [waitMs = 0, medianHoldMs] = [
      medianIfEnoughSamples(past.map((each) => each.waitedMs)),
      medianIfEnoughSamples(past.map(({ from, to }) => to - from)),
    ]
    return now - wait.contendedSince > 2 * waitMs ? [{ ...wait, medianHoldMs }] : []
  })
  const byWait = affected.sort((a, b) => a.contendedSince - b.contendedSince)
  return Map.groupBy(byWait, ({ lock }) => getHoldingProcess(lock.holders[0]) ?? lock.key).values()
}

function medianIfEnoughSamples(numbers: readonly number[]): number | undefined {
  if (numbers.length < MIN_MEDIAN_SAMPLES) return undefined
  return numbers.toSorted((a, b) => a - b)[Math.floor(numbers.length / 2)]
}

/**
 * A path in the wait-for graph: each lock's holder waits for the next lock. In a deadlock, the last
 * element equals the first.
 */
type WaitChain = readonly [WatchedLock, WatchedLock, ...WatchedLock[]]

function findWaitChains(locks: readonly WatchedLock[]): WaitChain[] {
  /**
   * Waiters that hold one lock while they wait for another, keyed by the fencing token of the lock
   * that they hold.
   */
  const waits = Map.groupBy(
    locks.flatMap((queue) =>
      queue.waiters.flatMap(({ parentLock }) => (parentLock ? { ...parentLock, queue } : [])),
    ),
    ({ fencingToken }) => fencingToken,
  )
  // Finds the lock that a lock's holder waits for. A waiter reports the lock that it holds
  // (`parentLock.name`) without its client's name prefix, so match the end of the lock key.
  const findAwaitedLock = ({ key, holders }: WatchedLock): WatchedLock | undefined =>
    holders
      .flatMap(({ fencingToken }) => waits.get(fencingToken) ?? [])
      .find(({ name }) => key.endsWith(name))?.queue
  return locks.flatMap((first) => {
    const chain = [first]
    for (let next = findAwaitedLock(first); next; next = findAwaitedLock(next)) {
      const isKnown = chain.includes(next)
      if (!isKnown || next === first) chain.push(next)
      if (isKnown) break
    }
    return chain.length > 1 ? [chain as [WatchedLock, WatchedLock]] : []
  })
}

/**
 * Summarizes losses and outages in the order in which they happened, so that the losses of an
 * earlier incident are not taken for the result of an outage.
 *
 * @returns A clause for the headline, or `''`.
 */
export function summarizeIncidents(incidents: readonly Incident[]): string {
  const losses = incidents.filter(({ tag }) => tag === 'lost')
  const outages = incidents.filter(({ tag }) => tag === 'no answer')
  if (outages.length === 0) return summarizeLosses(losses)
  const endedAt = Math.max(...outages.map(({ at, last = at }) => last))
  const before = losses.filter(({ at, last = at }) => last < endedAt)
  const after = losses.filter((loss) => !before.includes(loss))
  const goneCount = outages.reduce((sum, each) => sum + (each.goneCount ?? 0), 0)
  const outage =
    goneCount > 0
      ? `the connection to the server broke, and ${describeGoneLocks(goneCount)}`
      : 'the server was unavailable'
  return [summarizeLosses(before), outage, summarizeLosses(after)].filter(Boolean).join(', then ')
}

export function describeGoneLocks(count: number): string {
  return `${formatCount(count, 'held lock')} ${count === 1 ? 'was' : 'were'} gone afterwards`
}

function summarizeLosses(losses: readonly Incident[]): string {
  const count =
    new Set(losses.map(({ key }) => key)).size +
    losses.reduce((sum, { others = 0 }) => sum + others, 0)
  return count > 0 ? `${formatCount(count, 'lock')} ${count === 1 ? 'was' : 'were'} lost` : ''
}

/**
 * Formats the page's headline, for example `worker-7 pid 41 has stopped renewing, and ledger:close
 * keeps 3 callers waiting`.
 *
 * @param recently - A summary of recently resolved problems, or `''`.
 * @param isPartial - Whether the server has more locks than were read, which may hide a problem.
 */
export function formatHeadline(
  alerts: readonly Alert[],
  locks: readonly WatchedLock[],
  recently: string,
  isPartial: boolean,
): string {
  // A holder that waits for another lock is normal, and does not belong in the headline.
  const problems = alerts.filter(({ state }) => state !== 'blocked')
  const [first, second, ...others] = problems.map(
    ({ subject, summary }) => `${subject} ${summary.slice(0, -1)}`,
  )
  const before = recently && `Recently, ${recently}. Now `
  if (first !== undefined) {
    const now = [first, others.length > 0 ? `${others.length + 1} more problems` : second]
      .filter(Boolean)
      .join(', and ')
    return isStuck(problems[0]!.state) ? now : before + now
  }
  const held = locks.filter(({ holders }) => holders.length > 0).length
  const waiting = countWaiters(locks)
  const atLeast = locks.some((lock) => lock.mayHaveMoreWaiters) ? 'at least ' : ''
  const isFree = held === 0 && waiting === 0
  const waits =
    waiting === 0
      ? 'no caller is waiting'
      : waiting === 1
        ? 'one caller is waiting'
        : `${atLeast}${formatCount(waiting, 'caller')} are waiting`
  const state = isFree
    ? 'nothing is locked'
    : `${formatCount(held, 'lock')} ${held === 1 ? 'is' : 'are'} held, and ${waits}`
  if (before) return before + state
  if (isPartial)
    return `No problems in the ${formatCount(locks.length, 'name')} that this page reads: ${state}`
  return isFree ? 'Nothing is locked' : `No problems: ${state}`
}

export function countWaiters(locks: readonly WatchedLock[]): number {
  return locks.reduce((sum, { waiterCount }) => sum + waiterCount, 0)
}
