/** Mutants of the core and the queue: deliberate bugs that the checkers must detect. */
import { REGISTER } from '../library.ts'
import type { Mutant } from '../mutant.ts'

const attempt = 'core/wait/acquire-attempt.ts'
const heldLock = 'core/lease/held-lock.ts'
const renewer = 'core/lease/lease-renewer.ts'
const dispatcher = 'core/transport/dispatcher.ts'
const table = 'backends/engine/lock-table.ts'

export const memoryMutants: readonly Mutant[] = [
  {
    name: 'wakeup-ignored',
    mistake: 'a waiter ignores the event of its promotion, and finds it with its next poll',
    patches: [
      {
        file: renewer,
        find: "if (entry) entry.request.handleEvent('request-changed')\n    else",
        replace:
          "if (entry?.request.priority === 'renewal') entry.request.handleEvent('request-changed')\n    else",
      },
    ],
    seedsMax: 200,
  },
  {
    name: 'validity-from-reply',
    mistake: 'a lease counts from when the answer came',
    patches: [
      {
        file: dispatcher,
        find: 'call.handler.onResult(result, call.sentAt)',
        replace: 'call.handler.onResult(result, this.#timing.clock.now())',
      },
    ],
    seedsMax: 1000,
  },
  {
    name: 'no-timer',
    mistake: 'a lease ends by the local clock only when somebody asks it',
    patches: [
      {
        file: renewer,
        find: 'Math.min(entry.outstanding?.overdueAt ?? entry.renewAt, entry.request.deadline)',
        replace: 'entry.outstanding?.overdueAt ?? entry.renewAt',
      },
      {
        file: heldLock,
        find: '  handleDeadline(): void {\n    this.expireIfDue()',
        replace: '  handleDeadline(): void {',
      },
    ],
    seedsMax: 400,
  },
  {
    name: 'short-after-waiting',
    mistake: 'after a wait, the function begins with the lease of a waiter',
    patches: [
      {
        file: attempt,
        find: 'this.ttlMs = ttlMs',
        replace: 'this.ttlMs = Math.min(deps.claimTimeoutMs, ttlMs)',
      },
    ],
    seedsMax: 400,
  },
  {
    name: 'no-margin',
    mistake: 'there is no margin for clocks that run differently',
    patches: [
      {
        file: heldLock,
        find: 'return getValidityMs(ttlMs, this.#config.marginMs)',
        replace: 'return ttlMs',
      },
    ],
    seedsMax: 1000,
  },
  {
    name: 'gives-up-and-stays',
    mistake: 'a waiter that gives up does not leave the queue',
    patches: [
      {
        file: attempt,
        find: 'this.#cancelRequest()\n    this.#reject(error)',
        replace: 'this.#reject(error)',
      },
    ],
    seedsMax: 400,
  },
  {
    name: 'counter-resets',
    mistake: 'fencing tokens are a counter that starts again when a queue was empty',
    patches: [
      {
        file: table,
        find: '= Math.max(this.#lastFencingToken + 1, wallMicros)',
        replace: '= (queue.entries.at(-1)?.fencingToken ?? 0) + 1',
      },
    ],
    seedsMax: 400,
  },
  {
    name: 'guards-writes-only',
    mistake: 'the resource checks fencing tokens on writes, and not on reads',
    patches: [
      {
        file: REGISTER,
        find: "const accepted = this.#admit(accessor)\n    this.#record(accessor, { op: 'read', accepted })",
        replace: "const accepted = true\n    this.#record(accessor, { op: 'read', accepted })",
      },
    ],
    seedsMax: 600,
  },
  {
    name: 'old-answer-releases',
    mistake: 'an old answer that comes after the grant makes the holder release',
    patches: [
      {
        file: attempt,
        find: "if (this.#state === 'granted') return\n",
        replace: "if (this.#state === 'granted') return this.#cancelRequest()\n",
      },
    ],
    seedsMax: 5000,
  },
  {
    name: 'last-in-first-out',
    mistake: 'the newest waiter is served first',
    patches: [
      {
        file: table,
        find: '.push(entry)\n    this.#entriesByOwnerToken',
        replace: '.splice(queue.holderCount, 0, entry)\n    this.#entriesByOwnerToken',
      },
      {
        file: table,
        find: 'function findPosition(queue: Queue, fencingToken: number): number {\n',
        replace:
          'function findPosition(queue: Queue, fencingToken: number): number {\n  if (fencingToken) return queue.entries.findIndex((each) => each.fencingToken === fencingToken)\n',
      },
    ],
    seedsMax: 400,
  },
  {
    name: 'lost-is-ignored',
    mistake: 'a lease goes on when the answer to a renewal is "lost"',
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
    seedsMax: 600,
  },
  {
    name: 'sleep-is-ignored',
    mistake: 'the time when the machine slept does not count',
    patches: [{ file: 'runtime/lease-clock.ts', find: 'this.#totalJumpMs += jumpMs', replace: '' }],
    seedsMax: 400,
  },
  {
    name: 'token-reused',
    mistake: 'the next attempt has the owner token of the last one',
    patches: [
      {
        file: attempt,
        find: 'this.#secret = deps.timing.runtime.token()',
        replace: 'this.#secret = deps.tokenOfAllAttempts ??= deps.timing.runtime.token()',
      },
    ],
    seedsMax: 400,
  },
  {
    name: 'late-join-stays',
    mistake: 'a join that arrives after its waiter gave up stays in the queue',
    patches: [
      {
        file: attempt,
        find: "if (result.status === 'held' || result.status === 'waiting') this.#cancelRequest()\n",
        replace: '',
      },
    ],
    seedsMax: 400,
  },
  {
    name: 'late-join-takes-a-place',
    mistake:
      'a join whose connection has ended arrives after the release, and holds the lock without an owner',
    patches: [
      {
        file: table,
        find: 'if (tombstone) this.#addTombstone(ref.ownerToken, now, false)',
        replace: '',
      },
    ],
    seedsMax: 400,
  },
  {
    name: 'no-grace-period',
    mistake: 'after data loss, a waiter is granted the lock before the previous holder has noticed',
    patches: [
      {
        file: 'core/wait/acquisition.ts',
        find: 'DATA_LOSS_GRACE_MS = 2000',
        replace: 'DATA_LOSS_GRACE_MS = 0',
      },
    ],
    seedsMax: 600,
  },
  {
    name: 'lost-comes-back',
    mistake: 'a late answer revives a lease that was reported lost',
    patches: [
      {
        file: heldLock,
        find: 'if (!this.isActive) return\n    // Compare the',
        replace:
          "if (this.#state === 'released') return\n    this.#state = 'held'\n    this.#lossError = undefined\n    // Compare the",
      },
    ],
    seedsMax: 400,
  },
  {
    name: 'time-goes-back',
    mistake: 'when the clock of the server is set back, leases last longer',
    patches: [
      {
        file: table,
        find: 'Math.min(getServerRemainingMs(entry, now), ',
        replace: 'Math.min(getServerRemainingMs(entry, now), Infinity + ',
      },
    ],
    seedsMax: 600,
  },
]
