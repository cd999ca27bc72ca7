/**
 * Checks mutual exclusion: a writer is alone, readers may share, and the holders of a semaphore
 * never exceed its capacity.
 *
 * A sweep over all beliefs (see history.ts) finds every violation, because beliefs that do not
 * overlap have a serial order. The checker assumes bounded clock drift and no data loss, so it may
 * report a history in which those assumptions are broken.
 */
import type { Belief, History, Violation } from '../history.ts'
import { byName, evidence } from '../history.ts'

export function exclusion(history: History): Violation[] {
  const violations: { readonly ms: number; readonly violation: Violation }[] = []
  for (const [name, beliefs] of byName(history.beliefs, ({ hold }) => hold.granted!.name)) {
    let active: Belief[] = []
    for (const belief of beliefs.sort((a, b) => a.from - b.from)) {
      active = active.filter(({ until }) => until > belief.from)
      const others = active.filter((other) => excludes(belief, other))
      active.push(belief)
      if (!isTooMuch(belief, others)) continue
      const holds = [...others, belief].map(({ hold }) => hold)
      const ms = Math.min(...[...others, belief].map(({ until }) => until)) - belief.from
      const text = `"${name}": ${holds.map(({ id }) => id).join(' and ')} held the lock concurrently for ${ms.toFixed(1)} ms`
      violations.push({ ms, violation: { checker: 'exclusion', text, events: evidence(...holds) } })
    }
  }
  // The longest overlap is the clearest example, so report it first.
  return violations.sort((a, b) => b.ms - a.ms).map(({ violation }) => violation)
}

function excludes(one: Belief, other: Belief): boolean {
  return (
    one.mode === 'exclusive' ||
    other.mode === 'exclusive' ||
    (one.mode === 'semaphore' && other.mode === 'semaphore')
  )
}

/**
 * Whether the beliefs exceed the lock's capacity. The newest belief's capacity applies to all,
 * because a different capacity is granted only after all other holders are gone.
 */
function isTooMuch(belief: Belief, others: readonly Belief[]): boolean {
  if (belief.mode !== 'semaphore' || others.some(({ mode }) => mode === 'exclusive'))
    return others.length > 0
  return (
    others.reduce((sum, { weight }) => sum + weight, belief.weight) > belief.hold.granted!.capacity
  )
}
