/** A file of its own, because programs outside of vitest use it, too. */
import { setTimeout as sleep } from 'node:timers/promises'

export async function until(
  condition: () => boolean | Promise<boolean>,
  what: string | (() => string),
  limitMs = 60_000,
): Promise<void> {
  const end = performance.now() + limitMs
  while (!(await condition())) {
    if (performance.now() > end)
      throw new Error(
        `waited ${limitMs} ms in vain for ${typeof what === 'string' ? what : what()}`,
      )
    await sleep(5)
  }
}
