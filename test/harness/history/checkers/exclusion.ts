/**
 * Checks mutual exclusion: a writer is alone, readers may share, and the holders of a semaphore
 * never exceed its capacity.
 *
 * A sweep over all intervals (see history.ts) finds every violation, because intervals that do not
 * overlap have a serial order. The checker assumes bounded clock drift and no data loss, so it may
 * report a history in which those assumptions are broken.
 */

import { evidence, groupBy, type History, type HoldInterval, type Violation } from '../history.ts'

export function exclusion(history: History): Violation[] {
  const violations: { readonly ms: number; readonly violation: Violation }[] = []
  for (const [name, intervals] of groupBy(history.intervals, ({ hold }) => hold.granted!.name)) {
    let active: HoldInterval[] = []
    for (const interval of intervals.sort((a, b) => a.from - b.from)) {
      active = active.filter(({ until }) => until > interval.from)
      const others = active.filter((other) => excludes(interval, other))
      active.push(interval)
      if (!exceedsCapacity(interval, others)) continue
      const holds = [...others, interval].map(({ hold }) => hold)
      const ms = Math.min(...[...others, interval].map(({ until }) => until)) - interval.from
      const text = `"${name}": ${holds.map(({ id }) => id).join(' and ')} held the lock concurrently for ${ms.toFixed(1)} ms`
      violations.push({ ms, violation: { checker: 'exclusion', text, events: evidence(...holds) } })
    }
  }
  // The longest overlap is the clearest example, so report it first.
  return violations.sort((a, b) => b.ms - a.ms).map(({ violation }) => violation)
}

function excludes(one: HoldInterval, other: HoldInterval): boolean {
  return (
    one.mode === 'exclusive' ||
    other.mode === 'exclusive' ||
    (one.mode === 'semaphore' && other.mode === 'semaphore')
  )
}

/**
 * Whether the intervals exceed the lock's capacity. For a semaphore, that is the highest limit that
 * one of them has declared.
 */
function exceedsCapacity(interval: HoldInterval, others: readonly HoldInterval[]): boolean {
  if (interval.mode !== 'semaphore' || others.some(({ mode }) => mode === 'exclusive'))
    return others.length > 0
  const all = [interval, ...others]
  const limit = Math.max(...all.map(({ hold }) => hold.granted!.capacity))
  return all.reduce((sum, { weight }) => sum + weight, 0) > limit
}
