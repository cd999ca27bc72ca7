/** Reads one queue, for people and for observers: once, or again and again. */
import type { RequestSnapshot, QueueSnapshot } from '../contract.ts'
import { ClosedError } from '../errors.ts'
import { jsonable } from '../util/json.ts'
import type { Session } from '../core/client-context.ts'
import { isFinal } from '../core/client-context.ts'
import type { OwnerInfo } from '../core/owner-info.ts'
import { decodeWho, earlierMs } from '../core/owner-info.ts'

/** An observer looks this often. */
const OBSERVE_MS = 1000

/** How many waiters of a queue people see. */
export const WAITERS_MAX = 100

/** A holder or a waiter, for people to read. Durations are in milliseconds. */
export interface Participant {
  readonly fencingToken: bigint
  readonly owner: Partial<OwnerInfo>
  /** How much of the capacity it takes. An exclusive holder takes all of it. */
  readonly weight: number
  readonly exclusive: boolean
  /** Time since the caller began to wait, including any time before it had to queue again. */
  readonly ageMs: number
  /** Time since the grant, or `undefined` for a waiter. */
  readonly heldMs: number | undefined
  /** How long the server keeps it without renewal. */
  readonly remainingMs: number
  /** The holder is gone, and still keeps others out for `remainingMs`: its job is done for this period, or it has to stop after its `maxHold`. */
  readonly retained: boolean
}

export function inspected(entry: RequestSnapshot, capacity: number): Participant {
  const owner = decodeWho(entry.metadata)
  return jsonable({
    fencingToken: BigInt(entry.fencingToken),
    owner,
    weight: entry.weight,
    exclusive: entry.weight === capacity,
    ageMs: entry.ageMs + earlierMs(owner.waitedMs),
    heldMs: entry.heldMs,
    remainingMs: entry.remainingMs,
    retained: entry.retained,
  })
}

/**
 * The queue of `name` as it stands; `undefined` when nobody is in it.
 *
 * @param waiters how many of them to show. Programs only need the holders, and thousands may be waiting
 */
export async function look(
  session: Session,
  name: string,
  queue: string,
  waiters: number = 0,
): Promise<QueueSnapshot | undefined> {
  return (
    (await session.ask(name, () =>
      session.batcher.ask({ op: 'inspect', name: queue, maxWaiters: waiters }),
    )) ?? undefined
  )
}

/**
 * Yield the holders of a queue once a second, until `signal` aborts or the locks are closed. After the first answer, the loop goes on while the
 * server is down.
 */
export async function* observe(
  session: Session,
  name: string,
  queue: string,
  signal: AbortSignal | undefined,
): AsyncGenerator<QueueSnapshot | undefined> {
  if (session.closed) throw new ClosedError(name)
  let isAnswered = false
  const unlessAway = (error: unknown): undefined => {
    if (!isAnswered || isFinal(error, true)) throw error
  }
  const isOver = (): boolean => signal?.aborted === true || session.closed
  /** Ends what the loop awaits. */
  let end = (): void => {}
  const stop = (): void => end()
  const member = { closeDown: stop }
  try {
    session.addMember(member)
    signal?.addEventListener('abort', stop)
    while (!isOver()) {
      const answer = look(session, name, queue).then((view) => ({ view }), unlessAway)
      const seen = await new Promise<Awaited<typeof answer>>((resolve, reject) => {
        end = () => resolve(undefined)
        answer.then(resolve, reject)
      })
      if (isOver()) return
      if (seen) {
        isAnswered = true
        yield seen.view
      }
      if (!isOver()) await session.pause(OBSERVE_MS, (early) => (end = early))
    }
  } finally {
    session.removeMember(member)
    signal?.removeEventListener('abort', stop)
  }
}
