/** Mutants of the core and the queue: deliberate bugs that the checkers must detect. */
import { REGISTER } from '../library.ts'
import type { Mutant } from '../mutant.ts'

const attempt = 'core/acquire-attempt.ts'
const entry = 'core/held-lock.ts'
const keeper = 'core/lease-renewer.ts'
const table = 'backends/engine/lock-table.ts'

export const memoryMutants: readonly Mutant[] = [
  {
    name: 'validity-from-reply',
    mistake: 'a lease counts from when the answer came',
    patches: [
      {
        file: keeper,
        find: 'entry.answered(renewal, sentAt)',
        replace: 'entry.answered(renewal, this.#clock.now())',
      },
      {
        file: attempt,
        find: 'this.answered(standing, sentAt)',
        replace: 'this.answered(standing, clock.now())',
      },
    ],
    seedsMax: 1000,
  },
  {
    name: 'no-timer',
    mistake: 'a lease ends by the local clock only when somebody asks it',
    patches: [
      {
        file: keeper,
        find: 'this.#wakeAt(Math.min(entry.renewAt, entry.endsAt))',
        replace: 'this.#wakeAt(entry.renewAt)',
      },
      {
        file: keeper,
        find: 'if (entry.endsAt <= now) ended.push(entry)\n      else if (entry.renewAt <= now) due = true',
        replace: 'if (entry.renewAt <= now) due = true',
      },
      {
        file: keeper,
        find: 'next = Math.min(next, endsAt)',
        replace: 'next = Math.min(next)',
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
        replace: 'this.ttlMs = Math.min(session.options.claimTimeoutMs, ttlMs)',
      },
    ],
    seedsMax: 400,
  },
  {
    name: 'no-margin',
    mistake: 'there is no margin for clocks that run differently',
    patches: [
      {
        file: entry,
        find: 'return sentAt + getValidityMs(Math.min(askedMs, keptMs), marginMs)',
        replace: 'return sentAt + Math.min(askedMs, keptMs)',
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
        find: 'this.#leave()\n    this.#reject(error)',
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
        find: "const accepted = this.#admit(visitor)\n    this.#record(visitor, { does: 'read', accepted })",
        replace: "const accepted = true\n    this.#record(visitor, { does: 'read', accepted })",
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
        find: "if (this.#state === 'held') return\n",
        replace: "if (this.#state === 'held') return void this.#leave()\n",
      },
    ],
    seedsMax: 400,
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
        file: entry,
        find: 'if (!this.#isOurs(renewal)) {',
        replace: "if (renewal.status === 'waiting') {",
      },
      {
        file: entry,
        find: 'const keptMs = renewal.ttlMs',
        replace: 'const keptMs = (renewal as { ttlMs?: number }).ttlMs ?? askedMs',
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
        find: 'ownerToken: session.runtime.token() }',
        replace:
          'ownerToken: ((session as never as Record<string, string>)[`token of ${request.queue}`] ??= session.runtime.token()) }',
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
        find: "if (answer.status === 'held' || answer.status === 'waiting') this.#leave()\n",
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
        file: 'core/acquire-retry.ts',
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
        file: entry,
        find: 'if (!this.#isHeld) return\n    if (!this.#isOurs',
        replace:
          "if (this.#state === 'released') return\n    this.#state = 'held'\n    this.#loss = undefined\n    if (!this.#isOurs",
      },
    ],
    seedsMax: 400,
  },
]
