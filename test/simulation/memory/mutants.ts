/** Mutants of the core and the queue: deliberate bugs that the checkers must detect. */

import { REGISTER_PATH } from '../library.ts'
import type { Mutant } from '../mutant.ts'

const attempt = 'core/wait/attempt.ts'
const heldLock = 'core/lease/held-lock.ts'
const renewer = 'core/lease/lease-renewer.ts'
const dispatcher = 'core/dispatch/dispatcher.ts'
const table = 'queue/lock-table.ts'

export const memoryMutants: readonly Mutant[] = [
  {
    name: 'loss-is-not-logged',
    description: 'a lease from acquire is lost, and only the result of its release says so',
    patches: [
      {
        file: 'core/lease/loss-warning.ts',
        find: 'let hasWarned = false',
        replace: 'let hasWarned = true',
      },
    ],
    maxSeeds: 100,
  },
  {
    name: 'timeout-is-busy',
    description: 'a wait that ends before the server has answered is blamed on a holder',
    patches: [
      {
        file: 'core/wait/choose-error.ts',
        find: 'if (wait.isContended)',
        replace: 'if (!wait.hasExpired)',
      },
    ],
    maxSeeds: 1000,
  },
  {
    name: 'wakeup-ignored',
    description: 'a waiter ignores the event of its promotion, and finds it with its next poll',
    patches: [
      {
        file: renewer,
        find: "if (entry) entry.request.handleEvent('request-changed')\n    else",
        replace:
          "if (entry?.request.priority === 'renewal') entry.request.handleEvent('request-changed')\n    else",
      },
    ],
    maxSeeds: 200,
  },
  {
    name: 'validity-from-reply',
    description: 'the validity of a lease is measured from the reply',
    patches: [
      {
        file: dispatcher,
        find: 'call.handler.onResult(result, call.sentAt)',
        replace: 'call.handler.onResult(result, this.#timing.clock.now())',
      },
    ],
    maxSeeds: 1000,
  },
  {
    name: 'no-timer',
    description: 'a lease ends by the local clock only when a caller checks it',
    patches: [
      {
        file: renewer,
        find: 'earliest(entry.outstanding?.overdueAt ?? entry.renewAt, entry.request.deadline)',
        replace: 'entry.outstanding?.overdueAt ?? entry.renewAt',
      },
      {
        file: heldLock,
        find: '  handleDeadline(): void {\n    this.expireIfDue()',
        replace: '  handleDeadline(): void {',
      },
    ],
    maxSeeds: 400,
  },
  {
    name: 'short-after-waiting',
    description: 'after a wait, the function begins with the lease of a waiter',
    patches: [
      {
        file: attempt,
        find: 'this.ttlMs = ttlMs',
        replace: 'this.ttlMs = Math.min(claimTimeoutMs, ttlMs)',
      },
    ],
    maxSeeds: 400,
  },
  {
    name: 'no-margin',
    description: 'there is no margin for clocks that run differently',
    patches: [
      {
        file: heldLock,
        find: 'return getValidityMs(ttlMs, this.#config.marginMs)',
        replace: 'return ttlMs',
      },
    ],
    maxSeeds: 1000,
  },
  {
    name: 'gives-up-and-stays',
    description: 'a waiter that gives up does not leave the queue',
    patches: [
      {
        file: 'core/wait/waiter.ts',
        find: 'this.#attempt?.cancel()\n    this.#finishWithError',
        replace: 'this.#attempt?.discard()\n    this.#finishWithError',
      },
    ],
    maxSeeds: 400,
  },
  {
    name: 'counter-resets',
    description: 'fencing tokens are a counter that starts again when a queue was empty',
    patches: [
      {
        file: table,
        find: '= Math.max(this.#lastFencingToken + 1, wallMicros)',
        replace: '= (queue.entries.at(-1)?.fencingToken ?? 0) + 1',
      },
    ],
    maxSeeds: 400,
  },
  {
    name: 'guards-writes-only',
    description: 'the resource checks fencing tokens on writes, and not on reads',
    patches: [
      {
        file: REGISTER_PATH,
        find: "const accepted = this.#admit(accessor)\n    this.#record(accessor, { op: 'read', accepted })",
        replace: "const accepted = true\n    this.#record(accessor, { op: 'read', accepted })",
      },
    ],
    maxSeeds: 600,
  },
  {
    name: 'stale-reply-releases',
    description: 'a stale reply that arrives after the grant makes the holder release',
    patches: [
      {
        file: attempt,
        find: "if (this.#status === 'granted') return\n",
        replace: "if (this.#status === 'granted') return this.cancel()\n",
      },
    ],
    maxSeeds: 5000,
    firstSeed: 1900,
  },
  {
    name: 'last-in-first-out',
    description: 'the newest waiter is served first',
    patches: [
      {
        file: table,
        find: '.push(entry)\n    this.#entriesByOwnerToken',
        replace: '.splice(queue.holderCount, 0, entry)\n    this.#entriesByOwnerToken',
      },
      {
        file: 'queue/entry.ts',
        find: 'function findPosition(queue: Queue, fencingToken: number): number {\n',
        replace:
          'function findPosition(queue: Queue, fencingToken: number): number {\n  if (fencingToken) return queue.entries.findIndex((each) => each.fencingToken === fencingToken)\n',
      },
    ],
    maxSeeds: 400,
  },
  {
    name: 'lost-is-ignored',
    description: 'a lease continues although its renewal returned "not-found"',
    patches: [
      {
        file: heldLock,
        find: "if (result.status !== 'held' || result.fencingToken !== this.ref.fencingToken) {",
        replace: "if (result.status === 'waiting') {",
      },
      {
        file: heldLock,
        find: 'Math.min(requestedTtlMs, result.ttlMs)',
        replace: 'Math.min(requestedTtlMs, result.ttlMs ?? Infinity)',
      },
    ],
    maxSeeds: 600,
  },
  {
    name: 'sleep-is-ignored',
    description: 'the time when the machine slept does not count',
    patches: [{ file: 'runtime/lease-clock.ts', find: 'this.#totalJumpMs += jumpMs', replace: '' }],
    maxSeeds: 400,
  },
  {
    name: 'token-reused',
    description: 'the next attempt has the owner token of the last one',
    patches: [
      {
        file: attempt,
        find: 'this.#secret = deps.timing.runtime.token()',
        replace: 'this.#secret = deps.tokenOfAllAttempts ??= deps.timing.runtime.token()',
      },
    ],
    maxSeeds: 400,
  },
  {
    name: 'late-acquire-stays',
    description: 'an acquire that arrives after its waiter gave up stays in the queue',
    patches: [
      {
        file: attempt,
        find: "if (result.status === 'held' || result.status === 'waiting') this.cancel()\n",
        replace: '',
      },
    ],
    maxSeeds: 400,
  },
  {
    name: 'late-acquire-without-tombstone',
    description:
      'an acquire whose connection has ended arrives after the release, and holds the lock without an owner',
    patches: [
      {
        file: table,
        find: 'if (tombstone) this.#addTombstone(ref.ownerToken, now, false)',
        replace: '',
      },
    ],
    maxSeeds: 400,
  },
  {
    name: 'no-grace-period',
    description:
      'after data loss, a waiter is granted the lock before the previous holder has noticed',
    patches: [
      {
        file: 'core/lease/data-loss-monitor.ts',
        find: '2 * Math.max(DATA_LOSS_CHECK_INTERVAL_MS, MAX_RETRY_DELAY_MS)',
        replace: '0',
      },
    ],
    maxSeeds: 600,
    firstSeed: 162,
  },
  {
    name: 'grace-ends-after-a-margin',
    description: 'after maxHold, the next holder starts while the function is still stopping',
    patches: [
      {
        file: 'core/lease/held-lock.ts',
        find: 'this.#deps.graceMs > retainMs &&',
        replace: 'false &&',
      },
    ],
    maxSeeds: 400,
  },
  {
    name: 'lost-comes-back',
    description: 'a late reply revives a lease that was reported lost',
    patches: [
      {
        file: heldLock,
        find: 'if (!this.isActive) return\n    // Compare the',
        replace:
          "if (this.#state === 'released') return\n    this.#state = 'held'\n    this.#lossError = undefined\n    // Compare the",
      },
    ],
    maxSeeds: 400,
  },
  {
    name: 'time-goes-back',
    description: 'when the clock of the server is set back, leases last longer',
    patches: [
      {
        file: 'queue/expiry.ts',
        find: 'Math.min(getServerRemainingMs(entry, now), ',
        replace: 'Math.min(getServerRemainingMs(entry, now), Infinity + ',
      },
    ],
    maxSeeds: 600,
  },
]
