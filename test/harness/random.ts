/** Seeded random numbers: the same inputs give the same sequence. */

export type Random = () => number

/** From 0 to below 1 (mulberry32, seeded with an FNV-1a hash of the seeds). */
export function createRandom(...seeds: readonly (string | number)[]): Random {
  let state = 0x811c9dc5
  for (const letter of seeds.join('\0'))
    state = Math.imul(state ^ letter.codePointAt(0)!, 0x01000193)
  return () => {
    state = (state + 0x6d2b79f5) | 0
    let t = state
    t = Math.imul(t ^ (t >>> 15), t | 1)
    t ^= t + Math.imul(t ^ (t >>> 7), t | 61)
    return ((t ^ (t >>> 14)) >>> 0) / 2 ** 32
  }
}

export function pick<T>(random: Random, choices: readonly T[]): T {
  return choices[Math.floor(random() * choices.length)]!
}
