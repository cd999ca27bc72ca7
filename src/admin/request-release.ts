/**
 * Asks the holders of a name to release it. They decide themselves, and may finish their work first.
 *
 * Each queue has a second queue, for these requests. A request lists the fences that it is for, so later holders ignore it. A holder that
 * listens looks at the second queue. So backends need no command for this.
 */
import type { EntryView, QueueView } from '../contract.ts'
import { FULL_CAPACITY } from '../contract.ts'
import { look, observe } from './inspect.ts'
import type { Session } from '../core/client-context.ts'
import { CHECK_MS } from '../core/client-context.ts'
import { decodeWho, whoText } from '../core/owner-info.ts'

export const queueOfAsks = (queue: string): string => `ask:${queue}`

/** The requests in this queue to release the entry with this fence: the fence of each, and the process that asks, if it is known. */
export function asksFor(view: QueueView | null, fence: number): (readonly [ask: number, by: string | undefined])[] {
  return (view?.holders ?? []).flatMap((ask) => {
    const { asks, ...who } = decodeWho(ask.info)
    return String(asks).split(' ').includes(String(fence)) ? [[ask.fence, whoText(who)]] : []
  })
}

export interface Ask {
  readonly name: string
  readonly queue: string
  /** How long to wait for the releases. */
  readonly waitMs: number
  /** Only the holder with this fence is asked; `undefined`: all holders. */
  readonly fence: bigint | undefined
  readonly label: string | undefined
}

/**
 * Ask the holders, and wait for their releases.
 *
 * @returns whether they have all let others in. `false`: one did not release in time, its job is done and not due yet, or no holder has
 *   the given fence
 */
export async function ask(session: Session, { name, queue, waitMs, fence, label }: Ask): Promise<boolean> {
  const isAsked = (each: EntryView): boolean => fence === undefined || BigInt(each.fence) === fence
  const fences = (await look(session, name, queue))?.holders.filter(isAsked).map((each) => each.fence) ?? []
  if (fences.length === 0) return fence === undefined
  const { batcher, options, patience, runtime } = session
  const ttlMs = waitMs + options.requestTimeoutMs
  const claim = { name: queueOfAsks(queue), id: runtime.token() }
  // The requests are shared holders, so they do not wait for each other.
  const place = { weight: 1, capacity: FULL_CAPACITY, wait: false, ttlMs, waitTtlMs: ttlMs }
  const entry = {
    ...claim,
    ...place,
    info: session.info({ label, ttlMs, paceMs: undefined }, { asks: fences.join(' ') }),
  }
  const isOver = new AbortController()
  const limit = patience.after(waitMs, () => isOver.abort())
  try {
    await session.ask(name, () => batcher.ask({ verb: 'join', entry }))
    for await (const view of observe(session, name, queue, isOver.signal)) {
      const left = view?.holders.filter((each) => fences.includes(each.fence)) ?? []
      // Nobody works under a lingering entry, so do not wait for its end.
      if (left.every(({ lingering }) => lingering)) return left.length === 0
    }
    return false
  } finally {
    limit.cancel()
    // The holders hear of it even if nobody waits until they look.
    void session.leave({ verb: 'leave', claim, lingerMs: 2 * CHECK_MS }, ttlMs)
  }
}
