/**
 * Finds out whether a caller is waiting for itself: the code around it holds the lock, or whoever holds it is waiting for a lock of that code.
 *
 * This is a warning, not an error, because nobody can know whether the code around the caller awaits the result.
 */
import { readAncestorPids } from '../runtime/ancestors.ts'
import { realRuntime } from '../runtime/runtime.ts'
import { layersAround } from '../primitives/lock-context.ts'
import { LockHeldError } from '../errors.ts'
import type { LeaseHandle } from '../core/lease.ts'
import type { Participant } from '../admin/inspect.ts'
import { look } from '../admin/inspect.ts'
import type { Request } from '../core/options.ts'
import { QUEUE_KINDS } from '../core/options.ts'
import type { Session } from '../core/client-context.ts'
import type { ParentLock } from '../core/owner-info.ts'
import { OUTER, decodeWho } from '../core/owner-info.ts'

/** How many locks, and how many waiters of each, are checked. */
const LOOK_MAX = 100

/** A lock whose holder cannot go on before the caller does. */
interface Blocked extends ParentLock {
  /** `code`: the code around the caller holds it. `other`: somebody who waits for `own`, or has started this program. */
  readonly holder: 'code' | 'other'
  /** The lock around the caller from which this one was found. */
  readonly own: string
}

interface Deadlock {
  readonly code: string
  readonly text: string
}

/** @param held the leases of the caller and of the code around it @param holders those of the lock that it wants */
export async function findDeadlock(
  session: Session,
  request: Request,
  held: readonly LeaseHandle[],
  holders: readonly Participant[],
): Promise<Deadlock | undefined> {
  const { name, kind } = request
  const blocked = await blockedBy(session, request, held)
  const found = holders.flatMap(
    ({ fencingToken }) => blocked.get(keyOf({ name, fencingToken: String(fencingToken) })) ?? [],
  )
  const isOwn = found.some(({ holder }) => holder === 'code')
  if (isOwn) {
    const advice =
      kind === 'semaphore'
        ? 'Take all permits at once.'
        : 'Take the lock only once: pass the lease to the inner function, or find it there with locks.current().'
    const text = `"${name}" is held by the code around this call. If that code awaits the result, it waits for itself. ${advice}`
    return { code: 'SELF_DEADLOCK', text }
  }
  const outer = holders.find(isAround)
  if (outer) {
    const text = `"${name}" is held by ${String(outer.owner)}, which has started this program. If it waits for this program to end, both wait forever.`
    return { code: 'SELF_DEADLOCK', text: `${text} Take the lock only once, in the outer program.` }
  }
  // Another holder may give its permits back.
  if (found.length === 0 || (kind === 'semaphore' && found.length < holders.length))
    return undefined
  const text = `"${name}" is held by somebody who is waiting for "${found[0]!.own}", which you hold. Neither can continue.`
  return {
    code: 'DEADLOCK',
    text: `${text} Take the locks in the same order everywhere, or all in one call.`,
  }
}

/**
 * A job that was refused must fail if the code around it holds the lock, or a program that has started this one. Otherwise: 1. `holdfast run report
 * --every 1d` starts a program;  2. that wants to do the job `report` by `once`, and is refused;  3. it ends without an error, so the job counts as
 * done, night after night.
 *
 * @returns the error to fail with
 */
export async function heldAround(
  name: string,
  holdersOf: () => Promise<readonly Participant[] | undefined>,
): Promise<LockHeldError | undefined> {
  const around = [OUTER, ...layersAround().flatMap(({ lease }) => lease.parts)]
  const fencingTokens = around.flatMap((each) =>
    each?.name === name ? String(each.fencingToken) : [],
  )
  // Without an answer, the job is skipped like any other.
  const holders = await holdersOf().catch(() => undefined)
  const holder = holders?.find(
    (each) =>
      !each.retained && (fencingTokens.includes(String(each.fencingToken)) || isAround(each)),
  )
  return (
    holder &&
    new LockHeldError(
      name,
      String(holder.owner),
      'This job runs under that lock. Take the lock only once.',
    )
  )
}

/** The holder has started this program, and held the lock when it did. */
function isAround({ owner, heldMs = 0 }: Participant): boolean {
  const isEarlier = heldMs > process.uptime() * 1000
  return (
    isEarlier &&
    owner.host === realRuntime.identity.host &&
    readAncestorPids().includes(Number(owner.pid))
  )
}

/**
 * Find all locks whose holders cannot go on before the caller does. This begins with the locks of the code around the caller. Each lock
 * leads to more: those that its holder already had, and those of whoever waits for it.
 */
async function blockedBy(
  session: Session,
  { name, queue, kind }: Request,
  held: readonly LeaseHandle[],
): Promise<ReadonlyMap<string, Blocked>> {
  const prefix = queue.slice(kind.length + 1, queue.length - name.length)
  const blocked = new Map<string, Blocked>()
  const add = (lock: ParentLock | undefined, holder: Blocked['holder'], own = lock?.name): void => {
    if (!lock || own === undefined || blocked.size >= LOOK_MAX || blocked.has(keyOf(lock))) return
    blocked.set(keyOf(lock), { name: lock.name, fencingToken: lock.fencingToken, holder, own })
  }
  for (const each of held) add({ name: each.name, fencingToken: String(each.fencingToken) }, 'code')
  add(OUTER, 'other')
  // The loop also reads what is added meanwhile.
  for (const lock of blocked.values()) {
    for (const each of QUEUE_KINDS) {
      const view = await look(session, lock.name, `${each}:${prefix}${lock.name}`, LOOK_MAX)
      const holder = view?.holders.find(
        ({ fencingToken }) => String(fencingToken) === lock.fencingToken,
      )
      if (!view || !holder) continue
      add(decodeWho(holder.metadata).parentLock, lock.holder, lock.own)
      // Another holder may give its permits back.
      if (each !== 'semaphore')
        for (const { metadata } of view.waiters)
          add(decodeWho(metadata).parentLock, 'other', lock.own)
    }
  }
  return blocked
}

function keyOf({ name, fencingToken }: ParentLock): string {
  return `${fencingToken} ${name}`
}
