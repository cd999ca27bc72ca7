/** Mutants of the client's flow control. Only plans with load can detect them: see load.ts. */

import type { Mutant } from './mutant.ts'

const BARRIER = 'core/dispatch/release-barrier.ts'
const CALL_QUEUE = 'core/dispatch/call-queue.ts'
const DISPATCHER = 'core/dispatch/dispatcher.ts'
const ADMITTED = 'core/wait/admitted-callers.ts'
const LOCAL_QUEUE = 'core/wait/local-queue.ts'

export const flowControlMutants: readonly Mutant[] = [
  {
    name: 'local-queue-is-lifo',
    description: 'the newest local waiter is admitted first',
    patches: [
      {
        file: 'core/wait/local-waiters.ts',
        find: 'return this.#places.first?.value.waiter',
        replace: 'return [...this.#places].at(-1)?.waiter',
      },
    ],
    maxSeeds: 600,
  },
  {
    name: 'waiter-slot-is-lost',
    description: 'a freed waiter slot is not passed on to the next local waiter',
    patches: [
      {
        file: LOCAL_QUEUE,
        find: 'this.#fillSlots(wasFull)',
        replace: 'if (waiter.fencingToken === 0) return\nthis.#fillSlots(wasFull)',
      },
    ],
    maxSeeds: 600,
  },
  {
    name: 'cancelled-waiter-is-admitted',
    description:
      'a local waiter that has given up stays in the local queue, and later takes a slot',
    patches: [
      {
        file: LOCAL_QUEUE,
        find: 'return this.#local?.remove(waiter)',
        replace: 'return',
      },
    ],
    maxSeeds: 600,
  },
  {
    name: 'waiter-limit-is-ignored',
    description: 'one caller too many waits on the server',
    patches: [
      {
        file: LOCAL_QUEUE,
        find: 'this.admitted.all.length >= Math.min(',
        replace: 'this.admitted.all.length > Math.min(',
      },
    ],
    maxSeeds: 600,
  },
  {
    name: 'overtaking-grant-kept',
    description: 'a caller takes a grant although a fault has put an earlier caller behind it',
    patches: [{ file: ADMITTED, find: 'return weight > capacity ||', replace: 'return false &&' }],
    maxSeeds: 600,
  },
  {
    name: 'retry-is-overtaken',
    description: 'a caller that has to rejoin the queue holds back no later caller',
    patches: [
      {
        file: 'core/wait/waiter.ts',
        find: 'return !this.backoff.hasSlowReplies',
        replace: 'return !this.backoff.isRetrying && this.#lostPlaceCount === 0',
      },
    ],
    maxSeeds: 600,
  },
  {
    name: 'try-overtakes-local-waiters',
    description: 'a try is sent although callers wait locally',
    patches: [
      {
        file: LOCAL_QUEUE,
        find: 'return hasLocalWaiter && ',
        replace: 'return false && ',
      },
    ],
    maxSeeds: 600,
  },
  {
    name: 'try-overtakes-release',
    description: 'a try does not wait for an earlier release of its name',
    patches: [
      {
        file: BARRIER,
        find: '(isBlockingAcquire && chain.blockedCount === 0)',
        replace: "command.op === 'acquire'",
      },
    ],
    maxSeeds: 600,
  },
  {
    name: 'acquire-overtakes-blocked-try',
    description: 'a blocking acquire overtakes a try that waits for a release',
    patches: [{ file: BARRIER, find: ' && chain.blockedCount === 0', replace: '' }],
    maxSeeds: 600,
  },
  {
    name: 'barrier-stays-closed',
    description: 'a release that has failed still blocks the commands behind it',
    patches: [
      {
        file: DISPATCHER,
        find: '    this.#queue.settle(call)\n    call.handler.onError(error)',
        replace:
          "    this.#queue.freeSlot(call)\n    call.isSettled = call.command?.op !== 'release'\n    if (call.isSettled) this.#queue.settle(call)\n    call.handler.onError(error)",
      },
    ],
    maxSeeds: 600,
  },
  {
    name: 'window-slot-leaks',
    description: 'a command that has timed out or lost its connection keeps its slot in the window',
    patches: [
      {
        file: CALL_QUEUE,
        find: '    if (call.backlogNode) this.#dequeue(call)\n    this.freeSlot(call)\n',
        replace:
          '    if (call.backlogNode) this.#dequeue(call)\n    if (!call.wasInterrupted && !call.inFlightNode?.isLinked) this.freeSlot(call)\n',
      },
    ],
    maxSeeds: 600,
  },
  {
    name: 'freed-slot-stays-unused',
    description: 'a freed slot in the window does not wake the backlog',
    patches: [
      {
        file: CALL_QUEUE,
        find: '    if (this.#backlog.size > 0) this.#onMaySend()\n',
        replace: '',
      },
    ],
    maxSeeds: 600,
  },
  {
    name: 'backlog-is-lifo',
    description: 'the newest queued command is sent first',
    patches: [
      {
        file: CALL_QUEUE,
        find: 'const { deadline = DISTANT_PAST } = call.handler',
        replace: 'const { deadline = -call.record.submittedAt } = call.handler',
      },
    ],
    maxSeeds: 600,
  },
  {
    name: 'cancelled-acquire-is-sent',
    description:
      'a queued acquire is still sent after its caller has given up, and is never released',
    patches: [
      {
        file: DISPATCHER,
        find: 'if (!pending.wasSent) this.#queue.settle(pending)',
        replace: 'if (!pending.wasSent) Object.assign(pending.handler, { onResult() {} })',
      },
    ],
    maxSeeds: 600,
  },
  {
    name: 'queueing-counts-as-outage',
    description: 'a queued command times out although the server is making progress',
    patches: [
      {
        file: 'core/dispatch/progress-tracker.ts',
        find: 'latest(call.submittedAt, this.#progressAt)',
        replace: 'call.submittedAt',
      },
    ],
    maxSeeds: 600,
  },
  {
    name: 'release-barrier-opens-at-first-release',
    description: 'a try waits for only one of several earlier releases',
    patches: [
      {
        file: 'core/dispatch/release-barrier.ts',
        find: '      if (isRelease && !isSettled) return\n',
        replace: '',
      },
    ],
    maxSeeds: 3000,
  },
]
