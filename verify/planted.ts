/** Plants faults in the history of a good lock, to see that a judge notices them. */
import type { Event, History, Hold } from './history.ts'
import { byName, historyOf } from './history.ts'

/** Changes an event of the first of two exclusive holders, or of the next one. */
type Plant = (event: Event, first: Hold, next: Hold) => Event

const PLANTS: readonly Plant[] = [
  // The first holder releases while the next one already works.
  (event, { id }, { granted, released }) => {
    const at = (granted!.at + released!.at) / 2
    if (!('hold' in event) || event.hold !== id) return event
    if (event.kind === 'granted') return { ...event, until: Infinity }
    return event.kind === 'released' || event.kind === 'answered' ? { ...event, at } : event
  },
  // The next holder gets the fence of the first one.
  (event, first, { id }) =>
    event.kind === 'granted' && event.hold === id
      ? { ...event, fencingToken: first.granted!.fencingToken }
      : event,
  // Both fences are swapped, so they go back.
  (event, first, next) => {
    if (event.kind !== 'granted') return event
    const other = event.hold === first.id ? next : event.hold === next.id ? first : undefined
    return other ? { ...event, fencingToken: other.granted!.fencingToken } : event
  },
]

/** The names with a planted fault, and their history. */
export function withPlanted({ events, holds }: History): {
  readonly names: string[]
  readonly history: History
} {
  const grants = byName(
    [...holds.values()]
      .filter(({ granted }) => granted)
      .toSorted((a, b) => a.granted!.at - b.granted!.at),
    ({ granted }) => granted!.name,
  )
  const pairs = [...grants].flatMap(([name, all]) => {
    const at = all.findIndex(
      (hold, index) => isPlain(hold) && index + 1 < all.length && isPlain(all[index + 1]!),
    )
    return at === -1 ? [] : [[name, all[at]!, all[at + 1]!] as const]
  })
  const planted = events.map((event) =>
    pairs.reduce(
      (changed, [, first, next], index) => PLANTS[index % PLANTS.length]!(changed, first, next),
      event,
    ),
  )
  return {
    names: pairs.map(([name]) => name),
    history: historyOf(planted.toSorted((a, b) => a.at - b.at)),
  }
}

/** An exclusive holder that released in time, without a renewal. */
function isPlain({ granted, answered, released, lost, deadlines }: Hold): boolean {
  return (
    granted!.mode === 'exclusive' &&
    answered?.outcome === 'released' &&
    released!.at > granted!.at &&
    !lost &&
    deadlines.length === 0
  )
}
