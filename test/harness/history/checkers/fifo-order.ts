/**
 * Checks FIFO order: the server never grants a request while one with a smaller fencing token is
 * waiting, and never queues a request that fits. A token is never reused. Data loss starts a new
 * queue.
 *
 * Only the server's log can prove this, because two readers that are granted together may be
 * notified in either order. Without a log, two weaker checks remain: `fencing-token-order` checks
 * the order of exclusive grants, and no snapshot may show a request ahead of an exclusive holder.
 */

import {
  type DataLoss,
  type Event,
  evidence,
  groupBy,
  type History,
  type Violation,
} from '../history.ts'

interface Queue {
  readonly waiting: Map<number, Enqueued>
  /**
   * Fencing tokens in arrival order. The first `passed` of them are no longer waiting, and are
   * skipped to keep long queues fast.
   */
  readonly enqueued: number[]
  passed: number
  readonly holding: Map<number, number>
  readonly seen: Set<number>
  capacity: number
  heldWeight: number
  lastToken: number
}

type Enqueued = Extract<Event, { kind: 'enqueued' }>
type QueueEvent = Extract<
  Event,
  { kind: 'enqueued' | 'server-granted' | 'server-waiting' | 'removed' | 'data-loss' }
>

const KINDS = new Set<string>([
  'enqueued',
  'server-granted',
  'server-waiting',
  'removed',
  'data-loss',
] satisfies QueueEvent['kind'][])

export function fifoOrder(history: History): Violation[] {
  const violations: Violation[] = []
  const log = history.events.filter((event): event is QueueEvent => KINDS.has(event.kind))
  for (const [name, events] of groupBy(log, (event) => event.name)) {
    let queue = createQueue()
    const report = (text: string, ...shown: readonly Event[]): void =>
      void violations.push({ checker: 'fifo-order', text: `"${name}": ${text}`, events: shown })
    events.forEach((event, index) => {
      // After data loss, any request may be queued again, even one that was released.
      if (event.kind === 'data-loss') queue = createQueue()
      else apply(queue, event, report)
      // One command can cause several events with the same timestamp. Check only the final state.
      if (events[index + 1]?.at !== event.at) checkNoIdleWaiter(queue, event, report)
    })
  }
  return [...violations, ...findOvertaken(history)]
}

function findOvertaken({ events, intervals, dataLosses }: History): Violation[] {
  const observations = groupBy(
    events.filter((event) => event.kind === 'observed'),
    ({ name }) => name,
  )
  const exclusive = intervals
    .filter(({ mode }) => mode === 'exclusive')
    .sort((a, b) => a.from - b.from)
  return [...groupBy(exclusive, ({ hold }) => hold.granted!.name)].flatMap(([name, holding]) => {
    let next = 0
    return (observations.get(name) ?? []).flatMap((seen): Violation[] => {
      while (next < holding.length && holding[next]!.from < seen.at) next += 1
      const { hold, until = 0 } = holding[next - 1] ?? {}
      if (!hold || until <= seen.at || seen.fencingToken >= hold.granted!.fencingToken) return []
      // Data loss can restore an earlier state of the queue, even while `inspect` is in flight.
      if (
        dataLosses.some(
          (each) => each.name === name && each.at <= seen.until && hold.invoked!.at <= each.until,
        )
      )
        return []
      const text = `"${name}": ${hold.id} holds with token ${hold.granted!.fencingToken}, and ${seen.fencingToken} is ahead of it`
      return [{ checker: 'fifo-order', text, events: [...evidence(hold), seen] }]
    })
  })
}

type Report = (text: string, ...events: readonly Event[]) => void

function createQueue(): Queue {
  return {
    waiting: new Map(),
    enqueued: [],
    passed: 0,
    holding: new Map(),
    seen: new Set(),
    capacity: 0,
    heldWeight: 0,
    lastToken: -1,
  }
}

function apply(queue: Queue, event: Exclude<QueueEvent, DataLoss>, report: Report): void {
  const { fencingToken } = event
  switch (event.kind) {
    case 'enqueued':
      if (queue.seen.has(fencingToken)) report(`token ${fencingToken} was issued twice`, event)
      else if (fencingToken < queue.lastToken)
        report(`token ${fencingToken} was issued after ${queue.lastToken}`, event)
      queue.seen.add(fencingToken)
      queue.lastToken = Math.max(queue.lastToken, fencingToken)
      queue.capacity = event.capacity
      queue.waiting.set(fencingToken, event)
      queue.enqueued.push(fencingToken)
      break
    case 'server-granted': {
      const request = queue.waiting.get(fencingToken)
      if (!request) {
        if (!queue.holding.has(fencingToken))
          report(`token ${fencingToken} holds, and is not in the queue`, event)
        break
      }
      queue.waiting.delete(fencingToken)
      queue.holding.set(fencingToken, request.weight)
      queue.heldWeight += request.weight
      // The oldest waiter has the smallest token, as checked above.
      const first = firstWaiting(queue)
      if (first && first.fencingToken < fencingToken)
        report(
          `token ${fencingToken} holds before ${first.fencingToken}, which waits`,
          first,
          event,
        )
      if (queue.heldWeight > queue.capacity && queue.holding.size > 1)
        report(
          `token ${fencingToken} holds, but ${queue.heldWeight} of ${queue.capacity} are taken`,
          event,
        )
      break
    }
    case 'server-waiting':
      if (queue.holding.has(fencingToken))
        report(`token ${fencingToken} is reported as waiting, although it holds the lock`, event)
      break
    case 'removed': {
      queue.heldWeight -= queue.holding.get(fencingToken) ?? 0
      queue.holding.delete(fencingToken)
      queue.waiting.delete(fencingToken)
      break
    }
  }
}

function checkNoIdleWaiter(queue: Queue, event: Event, report: Report): void {
  const first = firstWaiting(queue)
  if (first && queue.heldWeight + first.weight <= queue.capacity)
    report(`token ${first.fencingToken} waits at ${event.at}, though it fits`, first, event)
}

function firstWaiting(queue: Queue): Enqueued | undefined {
  for (; queue.passed < queue.enqueued.length; queue.passed += 1) {
    const first = queue.waiting.get(queue.enqueued[queue.passed]!)
    if (first) return first
  }
  return undefined
}
