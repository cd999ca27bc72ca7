/**
 * Asks the holders of a name to release it. They decide themselves, and may finish their work first.
 *
 * Each queue has a second queue, for these requests. A request lists the fences that it is for, so later holders ignore it. A holder that
 * listens looks at the second queue. So backends need no command for this.
 */
import type { RequestSnapshot, QueueSnapshot } from '../contract.ts'
import { MAX_CAPACITY } from '../contract.ts'
import { look, observe } from './inspect.ts'
import type { Session } from '../core/client-context.ts'
import { CHECK_MS } from '../core/client-context.ts'
import { decodeWho, whoText } from '../core/owner-info.ts'

export const queueOfAsks = (queue: string): string => `ask:${queue}`

/** The requests in this queue to release the entry with this fence: the fence of each, and the process that asks, if it is known. */
export function asksFor(
  view: QueueSnapshot | null,
  fencingToken: number,
): (readonly [ask: number, by: string | undefined])[] {
  return (view?.holders ?? []).flatMap((ask) => {
    const { asks, ...owner } = decodeWho(ask.metadata)
    return String(asks).split(' ').includes(String(fencingToken))
      ? [[ask.fencingToken, whoText(owner)]]
      : []
  })
}

export interface Ask {
  readonly name: string
  readonly queue: string
  /** How long to wait for the releases. */
  readonly waitMs: number
  /** Only the holder with this fence is asked; `undefined`: all holders. */
  readonly fencingToken: bigint | undefined
  readonly label: string | undefined
}

/**
 * Ask the holders, and wait for their releases.
 *
 * @returns whether they have all let others in. `false`: one did not release in time, its job is done and not due yet, or no holder has
 *   the given fence
 */
export async function ask(
  session: Session,
  { name, queue, waitMs, fencingToken, label }: Ask,
): Promise<boolean> {
  const isAsked = (each: RequestSnapshot): boolean =>
    fencingToken === undefined || BigInt(each.fencingToken) === fencingToken
  const fencingTokens =
    (await look(session, name, queue))?.holders.filter(isAsked).map((each) => each.fencingToken) ??
    []
  if (fencingTokens.length === 0) return fencingToken === undefined
  const { batcher, options, patience, runtime } = session
  const ttlMs = waitMs + options.requestTimeoutMs
  const claim = { name: queueOfAsks(queue), ownerToken: runtime.token() }
  // The requests are shared holders, so they do not wait for each other.
  const place = { weight: 1, capacity: MAX_CAPACITY, blocking: false, ttlMs, waiterTtlMs: ttlMs }
  const entry = {
    ...claim,
    ...place,
    metadata: session.info({ label, ttlMs, paceMs: undefined }, { asks: fencingTokens.join(' ') }),
  }
  const isOver = new AbortController()
  const limit = patience.after(waitMs, () => isOver.abort())
  try {
    await session.ask(name, () => batcher.ask({ op: 'acquire', request: entry }))
    for await (const view of observe(session, name, queue, isOver.signal)) {
      const left = view?.holders.filter((each) => fencingTokens.includes(each.fencingToken)) ?? []
      // Nobody works under a lingering entry, so do not wait for its end.
      if (left.every(({ retained }) => retained)) return left.length === 0
    }
    return false
  } finally {
    limit.cancel()
    // The holders hear of it even if nobody waits until they look.
    void session.leave({ op: 'release', ref: claim, retainMs: 2 * CHECK_MS }, ttlMs)
  }
}
