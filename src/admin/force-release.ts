/**
 * Takes a lock away from its holder, and leaves a note that says who did it. The notes are entries in their own queue, so backends need
 * no command for this.
 */
import { MAX_CAPACITY } from '../contract.ts'
import { look } from './inspect.ts'
import type { Session } from '../core/client-context.ts'
import type { OwnerInfo } from '../core/owner-info.ts'
import { decodeWho } from '../core/owner-info.ts'

const NOTES = 'evicted:'
const NOTE_MS = 60_000

/** @returns whether the queue had an entry with this fence */
export function evict(
  session: Session,
  name: string,
  queue: string,
  fencingToken: bigint,
): Promise<boolean> {
  const { batcher, runtime } = session
  const claim = { name: NOTES, ownerToken: runtime.token() }
  const place = {
    weight: 1,
    capacity: MAX_CAPACITY,
    blocking: false,
    ttlMs: NOTE_MS,
    waiterTtlMs: NOTE_MS,
  }
  const metadata = session.info(
    { label: undefined, ttlMs: NOTE_MS, paceMs: undefined },
    { evicts: `${fencingToken} ${queue}` },
  )
  // All three are sent together, the note first. The lock is taken away even if the note fails, or has to wait for a replica that is down.
  session
    .ask(name, () => batcher.ask({ op: 'acquire', request: { ...claim, ...place, metadata } }))
    .catch(() => {})
  // Without an owner, it stays when this process ends.
  void session.leave({ op: 'release', ref: claim, retainMs: NOTE_MS }, NOTE_MS)
  return session.ask(name, () =>
    batcher.ask({ op: 'forceRelease', name: queue, fencingToken: Number(fencingToken) }),
  )
}

/** Who has taken something away in the last minute, with the fence and the queue of the entry. */
export async function evictions(
  session: Session,
): Promise<{ owner: Partial<OwnerInfo>; fencingToken: string; queue: string }[]> {
  const view = await look(session, NOTES, NOTES)
  return (view?.holders ?? []).map(({ metadata }) => {
    const { evicts, ...owner } = decodeWho(metadata)
    const [, fencingToken = '', queue = ''] = /^(\d+) (.*)$/.exec(String(evicts)) ?? []
    return { owner, fencingToken, queue }
  })
}
