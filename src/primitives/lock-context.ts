/**
 * Knows under which locks the current code runs. So code can find its lease, and ask whether it is still protected. And it gets a warning
 * when it may be waiting for itself.
 *
 * Only the locks of `run` are known, because a lease from `acquire` can be passed on to other code. The context follows async calls, even
 * into work that nobody awaits.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import type { InternalLease } from '../core/lease.ts'
import type { Session } from '../core/client-context.ts'

/**
 * A function that runs under a lock. Other copies of this package read it, perhaps in another version. So add to it, but never change what
 * is there.
 */
export interface Layer {
  readonly session: Session
  /** The object that the function got. */
  readonly lease: InternalLease
}

/** All copies of this package in a process share it. A lock is found here, whichever copy took it. */
const SHARED = Symbol.for('holdfast:layers')
const shared = globalThis as { [SHARED]?: AsyncLocalStorage<readonly Layer[]> }

/**
 * Run `fn` under `lease`. This forgets all leases that were given back, even those that were lost before.
 *
 * Otherwise: 1. a function under `run` sets a timer for the next `run`, and ends;  2. so does the next one;  3. each of them keeps all
 * earlier leases in memory.
 */
export function holding<T>(session: Session, lease: InternalLease, fn: () => T): T {
  // Created at the first use, because an import must not change the global object.
  const context = (shared[SHARED] ??= new AsyncLocalStorage())
  const outer = context.getStore()?.filter((each) => !each.lease.isGivenBack) ?? []
  return context.run([{ session, lease }, ...outer], fn)
}

/**
 * The functions around the running code that hold a lock, or have lost one, the innermost first.
 *
 * A lost lease stays, even after its function has ended. Otherwise: 1. a function awaits two writes at once, and its lease is lost;  2. the
 * first write notices, and throws, which ends the function;  3. the second write finds no lease to check, and goes on.
 */
export function layersAround(): readonly Layer[] {
  return shared[SHARED]?.getStore()?.filter(({ lease }) => !lease.isGivenBack || lease.loss) ?? []
}

/** The same, but only those of one connection. */
export function layersHere(session: Session): readonly Layer[] {
  return layersAround().filter((each) => each.session === session)
}
