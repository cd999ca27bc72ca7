/**
 * Checks FIFO order: the server never grants a request while one with a smaller fencing token is
 * waiting, and never queues a request that fits. A token is never reused. Data loss starts a new
 * queue.
 *
 * Only the server's log can prove this, because two readers that are granted together may be
 * notified in either order. Without a log, two weaker checks remain: `fence-order` checks the order
 * of exclusive grants, and no snapshot may show a request ahead of an exclusive holder.
 */
import type { Event, Forgotten, History, Violation } from '../history.ts'
import { byName, evidence } from '../history.ts'

interface Line {
  readonly waiting: Map<number, Entered>
  /**
   * Fencing tokens in arrival order. The first `passed` of them are no longer waiting, and are
   * skipped to keep long queues fast.
   */
  readonly entered: number[]
  passed: number
  readonly holding: Map<number, number>
  readonly seen: Set<number>
  capacity: number
  heldWeight: number
  lastToken: number
}

type Entered = Extract<Event, { kind: 'entered' }>
type OfQueue = Extract<Event, { kind: 'entered' | 'holds' | 'waits' | 'left' | 'forgotten' }>

const KINDS = new Set<string>([
  'entered',
  'holds',
  'waits',
  'left',
  'forgotten',
] satisfies OfQueue['kind'][])

export function fifoOrder(history: History): Violation[] {
  const violations: Violation[] = []
  const log = history.events.filter((event): event is OfQueue => KINDS.has(event.kind))
  for (const [name, events] of byName(log, (event) => event.name)) {
    let line = newLine()
    const object = (text: string, ...shown: readonly Event[]): void =>
      void violations.push({ checker: 'fifo-order', text: `"${name}": ${text}`, events: shown })
    events.forEach((event, index) => {
      // After data loss, any request may be queued again, even one that was released.
      if (event.kind === 'forgotten') line = newLine()
      else apply(line, event, object)
      // One command can cause several events with the same timestamp. Check only the final state.
      if (events[index + 1]?.at !== event.at) idle(line, event, object)
    })
  }
  return [...violations, ...overtaken(history)]
}

function overtaken({ events, beliefs, forgettings }: History): Violation[] {
  const looks = byName(
    events.filter((event) => event.kind === 'seen'),
    ({ name }) => name,
  )
  const exclusive = beliefs
    .filter(({ mode }) => mode === 'exclusive')
    .sort((a, b) => a.from - b.from)
  return [...byName(exclusive, ({ hold }) => hold.granted!.name)].flatMap(([name, holding]) => {
    let next = 0
    return (looks.get(name) ?? []).flatMap((seen): Violation[] => {
      while (next < holding.length && holding[next]!.from < seen.at) next += 1
      const { hold, until = 0 } = holding[next - 1] ?? {}
      if (!hold || until <= seen.at || seen.fencingToken >= hold.granted!.fencingToken) return []
      // Data loss can restore an earlier state of the queue, even while `inspect` is in flight.
      if (
        forgettings.some(
          (each) => each.name === name && each.at <= seen.until && hold.ask!.at <= each.until,
        )
      )
        return []
      const text = `"${name}": ${hold.id} holds with token ${hold.granted!.fencingToken}, and ${seen.fencingToken} is ahead of it`
      return [{ checker: 'fifo-order', text, events: [...evidence(hold), seen] }]
    })
  })
}

type Object = (text: string, ...events: readonly Event[]) => void

function newLine(): Line {
  return {
    waiting: new Map(),
    entered: [],
    passed: 0,
    holding: new Map(),
    seen: new Set(),
    capacity: 0,
    heldWeight: 0,
    lastToken: -1,
  }
}

function apply(line: Line, event: Exclude<OfQueue, Forgotten>, object: Object): void {
  const { fencingToken } = event
  switch (event.kind) {
    case 'entered':
      if (line.seen.has(fencingToken)) object(`token ${fencingToken} was issued twice`, event)
      else if (fencingToken < line.lastToken)
        object(`token ${fencingToken} was issued after ${line.lastToken}`, event)
      line.seen.add(fencingToken)
      line.lastToken = Math.max(line.lastToken, fencingToken)
      line.capacity = event.capacity
      line.waiting.set(fencingToken, event)
      line.entered.push(fencingToken)
      break
    case 'holds': {
      const place = line.waiting.get(fencingToken)
      if (!place) {
        if (!line.holding.has(fencingToken))
          object(`token ${fencingToken} holds, and is not in the queue`, event)
        break
      }
      line.waiting.delete(fencingToken)
      line.holding.set(fencingToken, place.weight)
      line.heldWeight += place.weight
      // The oldest waiter has the smallest token, as checked above.
      const first = firstWaiting(line)
      if (first && first.fencingToken < fencingToken)
        object(
          `token ${fencingToken} holds before ${first.fencingToken}, which waits`,
          first,
          event,
        )
      if (line.heldWeight > line.capacity && line.holding.size > 1)
        object(
          `token ${fencingToken} holds, but ${line.heldWeight} of ${line.capacity} are taken`,
          event,
        )
      break
    }
    case 'waits':
      if (line.holding.has(fencingToken))
        object(`token ${fencingToken} is reported as waiting, although it holds the lock`, event)
      break
    case 'left': {
      line.heldWeight -= line.holding.get(fencingToken) ?? 0
      line.holding.delete(fencingToken)
      line.waiting.delete(fencingToken)
      break
    }
  }
}

function idle(line: Line, event: Event, object: Object): void {
  const first = firstWaiting(line)
  if (first && line.heldWeight + first.weight <= line.capacity)
    object(`token ${first.fencingToken} waits at ${event.at}, though it fits`, first, event)
}

function firstWaiting(line: Line): Entered | undefined {
  for (; line.passed < line.entered.length; line.passed += 1) {
    const first = line.waiting.get(line.entered[line.passed]!)
    if (first) return first
  }
  return undefined
}
