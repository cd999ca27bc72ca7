/**
 * Takes a lock away from its holder, and leaves a note that says who did it. The notes are entries in their own queue, so backends need
 * no command for this.
 */
import { FULL_CAPACITY } from '../contract.ts'
import { look } from './inspect.ts'
import type { Session } from '../core/client-context.ts'
import type { Who } from '../core/owner-info.ts'
import { decodeWho } from '../core/owner-info.ts'

const NOTES = 'evicted:'
const NOTE_MS = 60_000

/** @returns whether the queue had an entry with this fence */
export function evict(session: Session, name: string, queue: string, fence: bigint): Promise<boolean> {
  const { batcher, runtime } = session
  const claim = { name: NOTES, id: runtime.token() }
  const place = { weight: 1, capacity: FULL_CAPACITY, wait: false, ttlMs: NOTE_MS, waitTtlMs: NOTE_MS }
  const who = session.info({ label: undefined, ttlMs: NOTE_MS, paceMs: undefined }, { evicts: `${fence} ${queue}` })
  // All three are sent together, the note first. The lock is taken away even if the note fails, or has to wait for a replica that is down.
  session.ask(name, () => batcher.ask({ verb: 'join', entry: { ...claim, ...place, info: who } })).catch(() => {})
  // Without an owner, it stays when this process ends.
  void session.leave({ verb: 'leave', claim, lingerMs: NOTE_MS }, NOTE_MS)
  return session.ask(name, () => batcher.ask({ verb: 'evict', name: queue, fence: Number(fence) }))
}

/** Who has taken something away in the last minute, with the fence and the queue of the entry. */
export async function evictions(session: Session): Promise<{ who: Partial<Who>; fence: string; queue: string }[]> {
  const view = await look(session, NOTES, NOTES)
  return (view?.holders ?? []).map(({ info }) => {
    const { evicts, ...who } = decodeWho(info)
    const [, fence = '', queue = ''] = /^(\d+) (.*)$/.exec(String(evicts)) ?? []
    return { who, fence, queue }
  })
}
