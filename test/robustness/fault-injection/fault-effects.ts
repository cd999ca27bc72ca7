/** Predicates that detect whether a fault affected a process. If it did not, it proves nothing. */

import type { History, Hold } from '../../harness/history/history.ts'

export function wasLost(history: History): boolean {
  return someHold(history, ({ lost }) => lost !== undefined)
}

export function wasPaused({ pauses }: History): boolean {
  return pauses.size > 0
}

/**
 * Whether a fenced register rejected a stale write. Deliberate writes after release do not count.
 */
export function wasStaleWriteRejected({ events, holds }: History): boolean {
  return events.some(
    (event) =>
      event.kind === 'access' &&
      !event.accepted &&
      event.op === 'write' &&
      !(event.at > (holds.get(event.hold)?.released?.at ?? Infinity)),
  )
}

/** Returns a predicate for whether any acquisition failed with one of these codes. */
export function failedWith(...codes: readonly string[]): (history: History) => boolean {
  return (history) =>
    someHold(history, ({ failed }) => failed !== undefined && codes.includes(failed.code))
}

export function crashedWhileHolding(history: History): boolean {
  const { crashes } = history
  return someHold(history, ({ granted, released, lost, process }) =>
    Boolean(granted && !granted.isDetached && !released && !lost && crashes.has(process)),
  )
}

/** Whether a process renewed a detached lease after its acquirer was killed. */
export function outlivedAcquirer({ events, holds, crashes }: History): boolean {
  return events.some(
    (event) =>
      event.kind === 'token-call' &&
      event.outcome === 'succeeded' &&
      event.at > (crashes.get(holds.get(event.hold)!.process)?.at ?? Infinity),
  )
}

export function crashedWhileWaiting(history: History): boolean {
  return someHold(
    history,
    ({ granted, failed, process }) => !granted && !failed && history.crashes.has(process),
  )
}

/** Whether any worker was holding or waiting when a fault was injected. */
export function wasActiveDuringFault({ events, holds }: History): boolean {
  const faults = events.filter(({ kind }) => kind === 'fault')
  return [...holds.values()].some(({ invoked, released, lost, failed }) => {
    const end = Math.min(released?.at ?? Infinity, lost?.at ?? Infinity, failed?.at ?? Infinity)
    return faults.some(({ at }) => invoked !== undefined && invoked.at < at && at < end)
  })
}

function someHold({ holds }: History, is: (hold: Hold) => boolean): boolean {
  return [...holds.values()].some(is)
}
