/** Polls for a condition. Kept free of vitest imports, because standalone scripts use it too. */

import { setTimeout as sleep } from 'node:timers/promises'

export async function until(
  condition: () => boolean | Promise<boolean>,
  description: string | (() => string),
  timeoutMs = 60_000,
): Promise<void> {
  const deadlineAt = performance.now() + timeoutMs
  while (!(await condition())) {
    if (performance.now() > deadlineAt)
      throw new Error(
        `timed out after ${timeoutMs} ms waiting for ${typeof description === 'string' ? description : description()}`,
      )
    await sleep(5)
  }
}
