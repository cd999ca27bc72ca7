/**
 * How a process says that its writes to a document are refused again and again. A refused write leaves no trace, so whoever is faster cannot know that.
 *
 * It writes a second document, with an empty queue. Its `endsAt` says until when the others should make breaks. No promise of safety depends on it.
 */
import { LockTable } from '../engine/lock-table.ts'
import type { Store } from './store.ts'
import type { Text } from './codec.ts'
import { FORMAT, encodeText } from './codec.ts'

/** How long the others make breaks after a process has said so. */
const STARVING_MS = 60_000

type Note = Text & { readonly breakMs: number }

/** The whole name could be too long. Names that begin alike only share their breaks. */
const noteOf = (name: string): string => `starving:${name.slice(0, 200)}`

/** How long a break somebody needs; 0: nobody starves. */
export async function breakNeeded(store: Store, name: string): Promise<number> {
  const { version, value, nowMs } = await store.read(noteOf(name))
  const note = version === '' ? undefined : (JSON.parse(value) as Note)
  return note && note.endsAt > nowMs ? note.breakMs : 0
}

/** If this write is refused, somebody else has just said the same. */
export async function sayStarving(
  store: Store,
  name: string,
  version: string,
  breakMs: number,
): Promise<void> {
  const { version: replaces, nowMs } = await store.read(noteOf(name))
  const note: Note = {
    format: FORMAT,
    endsAt: nowMs + STARVING_MS,
    breakMs,
    table: new LockTable().dump(),
  }
  await store.compareAndSet({
    name: noteOf(name),
    expectedVersion: replaces,
    version,
    value: encodeText(note),
    holders: '[]',
    ttlMs: STARVING_MS,
  })
}
