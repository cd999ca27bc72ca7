/**
 * Tells a program whom it waits for, after a few seconds: in an event, or in a warning if nobody listens for that. A free lock never gets here.
 */
import type { Appointment } from '../runtime/timer-queue.ts'
import type { Runtime } from '../runtime/runtime.ts'
import { findDeadlock } from './deadlock-detector.ts'
import type { HoldfastEvents } from '../core/events.ts'
import { channels, emit } from '../core/events.ts'
import { warn } from '../util/warnings.ts'
import type { LeaseHandle } from '../core/lease.ts'
import type { Participant } from '../admin/inspect.ts'
import { inspected, look } from '../admin/inspect.ts'
import type { Request } from '../core/options.ts'
import type { Session } from '../core/client-context.ts'
import { clean, describeExpiry, ordinal, stopwatch } from '../util/format.ts'
import type { Wait } from '../core/acquire-retry.ts'
import { OUTER, isDone, troubleOf } from '../core/owner-info.ts'

/** The code that asks for a lock. */
export interface Caller {
  /** Its leases, and those of the code around it. */
  readonly held: readonly LeaseHandle[]
  /** Where it asks; only if it may wait for itself. */
  readonly stack?: string | undefined
}

type News = Omit<HoldfastEvents['holdfast:slow-acquire'], 'name' | 'kind' | 'waitedMs'>

/** The names and the silent servers that a process was warned of. In a simulation, each process has its own runtime. */
const warnings = new WeakMap<Runtime, Set<string>>()
/** If so many names are busy, the program is meant to wait. */
const WARNED_MAX = 100
/** A caller that gives up this soon gets an error that says the same. */
const SOON_MS = 1000

/** @returns call `cancel` when the wait is over */
export function tellOfWait(
  session: Session,
  request: Request,
  caller: Caller,
  wait: Wait,
): Appointment {
  const { tellAfterMs, tellEveryMs } = session.options
  const { name, kind } = request
  const warned = warnings.get(session.runtime) ?? new Set()
  warnings.set(session.runtime, warned)
  let isOver = false
  const isFirst = (subject: string): boolean => {
    const isNew = !warned.has(subject) && warned.size < WARNED_MAX
    if (isNew) warned.add(subject)
    return isNew
  }
  const tell = async (): Promise<void> => {
    if (wait.until - session.patience.now() < SOON_MS) return
    const isHeard = channels['holdfast:slow-acquire'].hasSubscribers
    const subject = wait.silence ?? name
    // Candidates stand by for days.
    const isUsual = subject === name && kind === 'election'
    const isWarning = !isHeard && !isUsual && isFirst(subject)
    // A thousand waiters need one look at the queue.
    if (!isHeard && !isWarning && !OUTER && caller.held.length === 0) return
    const news = await newsOf(session, request, wait)
    const deadlock = news?.holders.length
      ? await findDeadlock(session, request, caller.held, news.holders)
      : undefined
    if (!news || isOver) return void (isWarning && warned.delete(subject))
    const text = deadlock ? `${news.message}\n${deadlock.text}` : news.message
    emit('holdfast:slow-acquire', () => ({
      name,
      kind,
      waitedMs: Math.round(wait.waitedMs),
      ...news,
      message: text,
    }))
    if (isHeard) return
    isOver = deadlock !== undefined
    if (deadlock && isFirst(deadlock.text)) warn(deadlock.code, deadlock.text, caller.stack)
    else if (!deadlock && isWarning) warn('SLOW_ACQUIRE', text + expiryLine(session, news.holders))
  }
  const next = async (): Promise<void> => {
    // If the server does not answer, `wait.silence` soon says so.
    await tell().catch(() => warned.delete(name))
    if (!isOver)
      timer = session.patience.after(Math.min(10 * wait.waitedMs, tellEveryMs), () => void next())
  }
  let timer = session.patience.at(wait.since + tellAfterMs, () => void next())
  return {
    cancel() {
      isOver = true
      timer.cancel()
    },
  }
}

/** `undefined`: the lock is granted already, and the answer is on its way. */
async function newsOf(
  session: Session,
  { name, queue }: Request,
  wait: Wait,
): Promise<News | undefined> {
  const start = `waiting for ${clean(name)}`
  const { silence } = wait
  if (silence !== undefined)
    return { message: `${start}, ${stopwatch(wait.waitedMs)}: ${silence}`, holders: [] }
  const view = await look(session, name, queue)
  if (!view || view.holders.some(({ fencingToken }) => fencingToken === wait.fencingToken))
    return undefined
  const holders = view.holders.map((each) => inspected(each, view.capacity))
  // The caller may have lost its place a moment ago.
  const waiters = Math.max(1, view.waiters.length + (view.omittedWaiters ?? 0))
  const position = Math.min(Math.max(wait.ahead - holders.length, 0) + 1, waiters)
  const silent = holders.flatMap((each) => {
    const trouble = troubleOf(each)
    return trouble
      ? `\n${String(each.owner)} ${trouble}; its lease expires in ${stopwatch(each.remainingMs)}`
      : []
  })
  const text = `${start}: ${ordinal(position)} of ${waiters}, ${stopwatch(wait.waitedMs)}${heldText(holders)}`
  return { message: text + silent.join(''), position, waiters, holders }
}

/** The warning comes once, and usually before a holder that has exited misses its first renewal. */
function expiryLine({ backend }: Session, [holder]: readonly Participant[]): string {
  if (!holder || holder.retained || backend.isLocal || troubleOf(holder)) return ''
  return `\n${describeExpiry(stopwatch(holder.remainingMs))}`
}

function heldText([holder, ...others]: readonly Participant[]): string {
  if (!holder) return ''
  const [owner, left] = [String(holder.owner), stopwatch(holder.remainingMs)]
  if (isDone(holder)) return `; done by ${owner}, and due again in ${left}`
  const more = others.length > 0 ? ` and ${others.length} more` : ''
  return `; held ${stopwatch(holder.heldMs ?? holder.ageMs)} by ${owner}${more}, lease ${left}`
}
