/**
 * The states of one caller, from its call until it holds the lock or fails.
 *
 * | From              | Trigger                                           | To             |
 * | ----------------- | ------------------------------------------------- | -------------- |
 * | new, local        | it has a waiter slot, and its turn has come       | sending        |
 * | new               | it has to wait for a slot or for earlier callers  | local          |
 * | sending           | the server queues its request                     | queued         |
 * | sending, queued   | the server grants the lock                        | done           |
 * | sending, queued   | its request gets no reply, or is lost             | backing-off    |
 * | sending, queued   | its grant has overtaken an earlier caller         | backing-off    |
 * | any but done      | it has to rejoin in its client's order            | local          |
 * | backing-off       | the backoff ends                                  | sending, local |
 * | any but done      | it needs no place, and the lock delay is in force | delayed        |
 * | delayed           | the lock delay ends                               | sending, local |
 * | any but done      | it is refused, or gives up: see `give-up.ts`      | done           |
 */

import type { TimeoutInstant } from '../../runtime/instant.ts'
import type { Attempt } from './attempt.ts'

export type WaiterState = New | Local | Sending | Queued | Delayed | BackingOff | Done

/** Has only just called. */
interface New {
  readonly type: 'new'
}

/** Waits in its client, for a waiter slot or until the earlier callers are on the server. */
interface Local {
  readonly type: 'local'
}

/** Waits for the reply to its `acquire`. */
interface Sending {
  readonly type: 'sending'
  /** Whether this is the caller's first attempt. */
  readonly isFirst: boolean
  readonly attempt: Attempt
}

/** Waits in the server's queue. During the lock delay, a grant counts as the first place there. */
interface Queued {
  readonly type: 'queued'
  readonly attempt: Attempt
}

/** Waits for the end of the lock delay outside the queue, so that nothing takes it for a holder. */
interface Delayed {
  readonly type: 'delayed'
}

/** Waits before its next attempt. */
interface BackingOff {
  readonly type: 'backing-off'
  /**
   * - `no-reply`: its `acquire` has failed or timed out.
   * - `lost-place`: its request or its grant has expired, or the server has lost it.
   */
  readonly after: 'no-reply' | 'lost-place'
  /** The next attempt starts at this time at the latest. */
  readonly until: TimeoutInstant
}

/** Holds the lock, or has failed. */
interface Done {
  readonly type: 'done'
}

/** Whether the caller waits behind others, in its client or on the server. */
export function isInLine({ type }: WaiterState): boolean {
  return type === 'local' || type === 'queued'
}
