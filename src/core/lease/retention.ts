/**
 * Reads and ends the retention of a lock that was taken from its holder. A retained request has no
 * owner token, so only its fencing token identifies it.
 */

import type { RequestRef, RequestSnapshot } from '../../contract.ts'
import type { Dispatcher } from '../dispatch/dispatcher.ts'

export type RetainedRef = Required<Pick<RequestRef, 'name' | 'fencingToken'>>

/** Returns a request if it is retained, by a consistent read. Throws like `Dispatcher.send`. */
export async function findRetained(
  dispatcher: Pick<Dispatcher, 'send'>,
  { name, fencingToken }: RetainedRef,
): Promise<RequestSnapshot | undefined> {
  const command = {
    op: 'inspect',
    name,
    maxWaiters: 0,
    linearizable: true,
    retainedToken: fencingToken,
  } as const
  const snapshot = await dispatcher.send(command, { priority: 'urgent' })
  // With `plainKeys`, a holder of the queue is shown as a waiter while another client has its key.
  return snapshot?.holders
    .concat(snapshot.waiters)
    .find((each) => each.fencingToken === fencingToken && each.retained)
}

/**
 * Removes a request if it is retained. It reads first, because after a data loss, the fencing token
 * may be that of a new holder. Never rejects.
 */
export async function endRetention(
  dispatcher: Pick<Dispatcher, 'send'>,
  ref: RetainedRef,
): Promise<void> {
  const { name, fencingToken } = ref
  try {
    if (await findRetained(dispatcher, ref))
      await dispatcher.send({ op: 'forceRelease', name, fencingToken }, { priority: 'urgent' })
  } catch {
    // The retention also ends by itself.
  }
}
