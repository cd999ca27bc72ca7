/** Bugs in the admission control of an overloaded lock. */

import type { Mutant } from '../mutant.ts'

const ADMISSION = 'core/wait/admission-control.ts'
const LOCAL_QUEUE = 'core/wait/local-queue.ts'
const LOCAL_WAITERS = 'core/wait/local-waiters.ts'

/** The seeds of overload.background.test.ts, which also catch most of these mutants. */
export const FIXED_SEEDS = { firstSeed: 41, maxSeeds: 20 } as const

export const overloadMutants: readonly Mutant[] = [
  {
    name: 'skips-patient-caller',
    description: 'a caller without a signal is expected to abort like the others, and is skipped',
    patches: [
      {
        file: ADMISSION,
        find: '{ signal, startedAt, waitEndsAt }',
        replace: '{ signal = callDeadline, startedAt, waitEndsAt }',
      },
    ],
    ...FIXED_SEEDS,
  },
  {
    name: 'skips-patient-multi-lock',
    description: "a multi-lock's internal signal counts as one of its caller",
    patches: [
      {
        file: ADMISSION,
        find: '#mayAbortFirst({ callDeadline }',
        replace: '#mayAbortFirst({ callDeadline, options }',
      },
      {
        file: ADMISSION,
        find: '{ signal, startedAt, waitEndsAt } = callDeadline',
        replace: '{ startedAt, waitEndsAt } = callDeadline, { signal } = options',
      },
    ],
    firstSeed: 246,
    maxSeeds: 5,
  },
  {
    name: 'skips-long-wait',
    description: 'a caller with a long `wait` is expected to give up as soon as the others',
    patches: [
      {
        file: ADMISSION,
        find: 'return this.#mayAbortFirst(caller, now) ?',
        replace:
          'return this.#mayAbortFirst(caller, now) || (!caller.callDeadline.signal && waitEndsAt < NEVER) ?',
      },
    ],
    ...FIXED_SEEDS,
  },
  {
    name: 'skipped-caller-never-returns',
    description:
      'a skipped caller waits beside a free lock, and forever if its signal never aborts',
    patches: [
      {
        file: LOCAL_QUEUE,
        find: 'const oldest = this.#local?.oldest',
        replace: 'const oldest = this.#local?.findInLine(() => true)',
      },
    ],
    ...FIXED_SEEDS,
  },
  {
    name: 'skipped-caller-stays-in-line',
    description: 'a skipped caller comes back before older ones',
    patches: [{ file: LOCAL_WAITERS, find: 'if (!this.isSkipped(waiter))', replace: 'if (false)' }],
    ...FIXED_SEEDS,
  },
  {
    name: 'idle-client-sends-nothing',
    description: 'a client whose callers all lack time never finds out that the lock is free',
    patches: [{ file: LOCAL_QUEUE, find: 'this.admitted.all.length > 0', replace: 'true' }],
    ...FIXED_SEEDS,
  },
  {
    name: 'short-queue-is-reordered',
    description: 'admission control starts in a queue of any length',
    patches: [{ file: ADMISSION, find: 'queueLength >= LONG_QUEUE_LENGTH', replace: 'true' }],
    ...FIXED_SEEDS,
  },
  {
    name: 'skipped-caller-fails-early',
    description: 'a skipped caller fails with LOCK_BUSY at once',
    patches: [
      {
        file: 'core/wait/give-up.ts',
        find: 'const { state, callDeadline, timeoutAt } = call',
        replace: `const { state, callDeadline, timeoutAt } = call
          if (call.queue?.isSkipped(call)) return { at: now, reason: 'timeout' }`,
      },
    ],
    ...FIXED_SEEDS,
  },
]
