/**
 * Exclusion: at no time do more processes believe that they hold a name than may. A writer is alone, readers share, and the holders of a
 * semaphore have no more permits than there are.
 *
 * A sweep over all beliefs finds every violation. Beliefs that do not overlap can be put in a row, so a serial order explains the
 * history. The checker relies on the assumptions of the
 * coordinator (clock rates, nothing forgotten). It may object to a history that breaks them.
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
      const text = `"${name}": ${holds.map(({ id }) => id).join(' and ')} held at once, for ${ms.toFixed(1)} ms`
      violations.push({ ms, violation: { checker: 'exclusion', text, events: evidence(...holds) } })
    }
  }
  // People see the longest one best.
  return violations.sort((a, b) => b.ms - a.ms).map(({ violation }) => violation)
}

function excludes(one: Belief, other: Belief): boolean {
  return (
    one.mode === 'exclusive' ||
    other.mode === 'exclusive' ||
    (one.mode === 'semaphore' && other.mode === 'semaphore')
  )
}

/** A holder with another capacity is granted only after all others are gone. So the newest belief has the capacity of all. */
function isTooMuch(belief: Belief, others: readonly Belief[]): boolean {
  if (belief.mode !== 'semaphore' || others.some(({ mode }) => mode === 'exclusive'))
    return others.length > 0
  return (
    others.reduce((sum, { weight }) => sum + weight, belief.weight) > belief.hold.granted!.capacity
  )
}
