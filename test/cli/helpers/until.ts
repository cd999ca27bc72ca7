/** Polls for a condition. Kept free of vitest imports, because standalone scripts use it too. */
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
        `timed out after ${limitMs} ms waiting for ${typeof what === 'string' ? what : what()}`,
      )
    await sleep(5)
  }
}
