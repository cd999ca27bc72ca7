/** Injects violations into a correct history, to test that the checkers detect them. */

import {
  buildHistory,
  type Event,
  groupBy,
  type History,
  type Hold,
  requestKey,
} from '../harness/history/history.ts'

/** Alters an event of one of two consecutive exclusive holders. */
type Mutation = (event: Event, first: Hold, next: Hold) => Event

const MUTATIONS: readonly Mutation[] = [
  // Overlap: the first holder releases after the next one was granted.
  (event, { id }, { granted, released }) => {
    const at = (granted!.at + released!.at) / 2
    if (!('hold' in event) || event.hold !== id) return event
    if (event.kind === 'granted') return { ...event, until: Infinity }
    return event.kind === 'released' || event.kind === 'release-result' ? { ...event, at } : event
  },
  // Duplicate token: the next holder gets the first holder's fencing token.
  (event, first, { id }) =>
    event.kind === 'granted' && event.hold === id
      ? { ...event, fencingToken: first.granted!.fencingToken }
      : event,
  // Decreasing tokens: the two fencing tokens are swapped.
  (event, first, next) => {
    if (event.kind !== 'granted') return event
    const other = event.hold === first.id ? next : event.hold === next.id ? first : undefined
    return other ? { ...event, fencingToken: other.granted!.fencingToken } : event
  },
]

/** Returns the altered history, and the names that contain an injected violation. */
export function injectViolations(history: History): {
  readonly names: string[]
  readonly history: History
} {
  const { events, holds } = history
  const grants = groupBy(
    [...holds.values()]
      .filter(({ granted }) => granted)
      .toSorted((a, b) => a.granted!.at - b.granted!.at),
    ({ granted }) => granted!.name,
  )
  const pairs = [...grants].flatMap(([name, all]) => {
    const at = all.findIndex(
      (hold, index) => index + 1 < all.length && isPlainHandover(history, hold, all[index + 1]!),
    )
    return at === -1 ? [] : [[name, all[at]!, all[at + 1]!] as const]
  })
  const mutated = events.map((event) =>
    pairs.reduce(
      (changed, [, first, next], index) =>
        MUTATIONS[index % MUTATIONS.length]!(changed, first, next),
      event,
    ),
  )
  return {
    names: pairs.map(([name]) => name),
    history: buildHistory(mutated.toSorted((a, b) => a.at - b.at)),
  }
}

/**
 * Whether two consecutive holds are plain, and unaffected by faults. A fault can excuse an injected
 * violation: for example, a process that has crashed no longer overlaps with the next holder.
 */
function isPlainHandover(history: History, first: Hold, next: Hold): boolean {
  const { crashes, forceReleases, dataLosses, tooSlowProcesses } = history
  if (!isPlain(first) || !isPlain(next)) return false
  const endedAt = next.released!.at
  return [first, next].every(({ process, invoked, granted }) => {
    const { name, at: startedAt } = invoked ?? granted!
    return (
      (crashes.get(process)?.at ?? Infinity) > endedAt &&
      !tooSlowProcesses.has(process) &&
      !forceReleases.has(requestKey(granted!)) &&
      !dataLosses.some(
        (loss) => loss.name === name && loss.until >= startedAt && loss.at <= endedAt,
      )
    )
  })
}

/** Whether the hold is exclusive, and was released in time without a renewal. */
function isPlain({ granted, releaseResult, released, lost, deadlines }: Hold): boolean {
  return (
    granted!.mode === 'exclusive' &&
    releaseResult?.outcome === 'released' &&
    released!.at > granted!.at &&
    released!.at < granted!.until &&
    !lost &&
    deadlines.length === 0
  )
}
