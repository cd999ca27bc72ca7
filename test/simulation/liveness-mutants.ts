/** Bugs that only delay a lock, and only after a fault or under load. */
import type { Mutant } from './mutant.ts'

export const livenessMutants: readonly Mutant[] = [
  {
    name: 'suspended-lease-is-not-released',
    description: 'after a failed renewal, a holder leaves its request to expire',
    patches: [
      {
        file: 'core/lease/held-lock.ts',
        find: 'const reply = await this.#sendRelease(retainMs, now)',
        replace:
          "const reply = await (this.#state === 'suspended' ? 'removed' : this.#sendRelease(retainMs, now))",
      },
    ],
    maxSeeds: 400,
  },
  {
    name: 'release-is-not-retried',
    description: 'a holder gives its release up after one failure',
    patches: [
      {
        file: 'core/lease/releaser.ts',
        find: 'if (!isHolder && !this.#retriesCancellations) break',
        replace: 'if (isHolder || !this.#retriesCancellations) break',
      },
    ],
    maxSeeds: 400,
  },
  {
    name: 'full-local-queue-ignores-wakeup',
    description: 'a waiter relies on polling while all waiter slots of its client are taken',
    patches: [
      {
        file: 'core/wait/acquire-attempt.ts',
        find: "handleEvent(type: 'request-changed' | 'resync'): void {",
        replace:
          "handleEvent(type: 'request-changed' | 'resync'): void {\n    if (this.#acquisition.isAtWaiterLimit) return",
      },
    ],
    maxSeeds: 400,
  },
]
