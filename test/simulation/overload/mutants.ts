/** Bugs in the admission control of an overloaded lock. */

import type { Mutant } from '../mutant.ts'

const ADMISSION = 'core/wait/admission-control.ts'
const LOCAL_WAITERS = 'core/wait/local-waiters.ts'

/** The seeds of overload.background.test.ts, which must catch each of these mutants. */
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
        find: 'getSignalOutlastsAt({ callDeadline }',
        replace: 'getSignalOutlastsAt({ callDeadline, options }',
      },
      {
        file: ADMISSION,
        find: 'waitEndsAt } = callDeadline',
        replace: 'waitEndsAt } = { ...callDeadline, signal: options.signal }',
      },
    ],
    ...FIXED_SEEDS,
  },
  {
    name: 'skips-long-wait',
    description: 'a caller with a long `wait` is expected to give up as soon as the others',
    patches: [
      {
        file: ADMISSION,
        find: 'return mayAbortFirst ?',
        replace: 'return mayAbortFirst || (!caller.callDeadline.signal && waitEndsAt < NEVER) ?',
      },
    ],
    ...FIXED_SEEDS,
  },
  {
    name: 'skipped-signal-never-requeues',
    description: 'a skipped caller whose signal never aborts waits forever',
    patches: [{ file: LOCAL_WAITERS, find: 'getRequeueAt(place.waiter)', replace: 'NEVER' }],
    ...FIXED_SEEDS,
  },
  {
    name: 'skipped-caller-stays-in-line',
    description: 'a skipped caller with a `wait` is admitted after later calls',
    patches: [{ file: 'core/wait/local-queue.ts', find: 'this.#skipUpTo(next, now)', replace: '' }],
    ...FIXED_SEEDS,
  },
  {
    name: 'skipped-caller-watches-for-silence',
    description: 'a skipped caller takes its idle client for an outage',
    patches: [{ file: LOCAL_WAITERS, find: 'place.waiter.setSkipped(true)', replace: '' }],
    ...FIXED_SEEDS,
  },
  {
    name: 'skipped-caller-fails-early',
    description: 'a skipped caller fails with LOCK_BUSY at once',
    patches: [
      {
        file: LOCAL_WAITERS,
        find: 'place.waiter.setSkipped(true)',
        replace: 'place.waiter.fail(Object.assign(new Error(), { code: "LOCK_BUSY" }))',
      },
    ],
    ...FIXED_SEEDS,
  },
]
