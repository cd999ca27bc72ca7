/** Bugs that delay a lock after a fault or under load, or make a call hang. */

import type { Mutant } from './mutant.ts'
import { SCENARIOS } from './recovery.ts'

export const livenessMutants: readonly Mutant[] = [
  {
    name: 'suspended-lease-is-not-released',
    description: 'after a failed renewal, a holder leaves its request to expire',
    patches: [
      {
        file: 'core/lease/held-lock.ts',
        find: 'const reply = await this.#sendRelease(retainMs, now, retainMs === 0)',
        replace:
          "const reply = await (this.#state === 'suspended' ? 'removed' : this.#sendRelease(retainMs, now, retainMs === 0))",
      },
    ],
    maxSeeds: 400,
  },
  {
    name: 'full-local-queue-ignores-wakeup',
    description: 'a waiter relies on polling while all waiter slots of its client are taken',
    patches: [
      {
        file: 'core/wait/attempt.ts',
        find: "handleEvent(type: 'request-changed' | 'resync'): void {",
        replace:
          "handleEvent(type: 'request-changed' | 'resync'): void {\n    if (this.#owner.queue?.isAtLimit) return",
      },
    ],
    maxSeeds: 400,
  },
  {
    name: 'release-never-returns',
    description: 'a release frees the lock, but its caller waits forever',
    patches: [
      {
        file: 'core/lease/held-lock.ts',
        find: 'this.#observer.onReleaseCompleted(outcome, heldMs, lateLoss)',
        replace: 'await new Promise(() => {})',
      },
    ],
    maxSeeds: 10,
  },
  {
    name: 'close-never-returns',
    description: 'a client closes, but its caller waits forever',
    patches: [
      {
        file: 'locks.ts',
        find: 'return this.#client.shutdown.close(callerLeases)',
        replace:
          'return this.#client.shutdown.close(callerLeases).then(() => new Promise(() => {}))',
      },
    ],
    maxSeeds: 10,
  },
]

/** These leave no lasting damage, so only a scenario of recovery.ts can catch them. */
export const recoveryMutants = [
  {
    name: 'release-is-not-retried',
    patches: [
      {
        file: 'core/lease/releaser.ts',
        find: 'if (!isHolder && !this.#retriesCancellations) break',
        replace: 'if (isHolder || !this.#retriesCancellations) break',
      },
    ],
    scenario: SCENARIOS['a partition of 1 s'],
  },
  {
    name: 'dropped-write-awaited',
    patches: [
      {
        file: 'backends/etcd/grpc/leader-change-monitor.ts',
        find: 'for (const reject of calls) reject(error)',
        replace: '',
      },
    ],
    scenario: SCENARIOS['an election'],
  },
]
