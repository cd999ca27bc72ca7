/**
 * The workloads. Each iteration acquires one kind of lock, and reads and writes its registers.
 *
 * A worker checks its lease and then writes regardless of the result, as real code does when it is
 * paused between the two. The fenced register must then reject the write. Occasionally a worker
 * reuses a fencing token long after its release, as if it had been paused all that time.
 */
import type { AcquireOptions, WaitOptions } from '../../src/core/request/options.ts'
import type { Lease } from '../../src/core/lease/lease.ts'
import type { Locks } from '../../src/locks.ts'
import type { JobContext } from '../../src/primitives/job.ts'
import type { Accessor } from '../../harness/history/register.ts'
import type { TokenHandover, TokenCaller } from '../../harness/history/token-calls.ts'
import { releaseByToken, renewByToken } from '../../harness/history/token-calls.ts'
import { hostNow, sleep } from '../../harness/clocks/host-clock.ts'
import type { Random } from '../../harness/random.ts'
import { pick } from '../../harness/random.ts'
import type { Visits } from './visits.ts'
import type { Ask, Hold, Shape, Watched, Witness } from './witness.ts'
import { EXCLUSIVE, getMarginMs } from './witness.ts'

export const WORKLOADS = [
  'exclusive',
  'several',
  'readers-writers',
  'semaphore',
  'election',
  'job',
  'detached',
] as const
export type Workload = (typeof WORKLOADS)[number]

/** The library under test: this one, or another one that has the locks which the workloads use. */
export type Locking = Pick<
  Locks,
  'acquire' | 'renew' | 'release' | 'readWriteLock' | 'semaphore' | 'election' | 'job' | 'close'
>

/** The context of a workload iteration. */
export interface Actor {
  readonly locks: Locking
  readonly witness: Witness
  readonly visits: Pick<Visits, 'read' | 'write' | 'readLate' | 'writeLate'>
  /** The prefix of all lock names. */
  readonly prefix: string
  readonly ttlMs: number
  readonly random: Random
  /** Ended holds, whose fencing tokens the worker may reuse. */
  readonly late: Late[]
  /** Passes the token of a detached lease to another actor, which calls `takeOver`. */
  readonly handOver: (handover: TokenHandover) => void
}

interface Late {
  readonly name: string
  readonly visitor: Accessor
}

/** The capacity of the semaphore. */
const CAPACITY = 3
const LATE_MAX = 20

/** The names of exclusive locks. A lease of `several` takes all of them. */
export function exclusiveNames(prefix: string): readonly string[] {
  return ['x1', 'x2'].map((name) => `${prefix}${name}`)
}

/** Runs one iteration of a workload. Rejects if the acquisition fails unexpectedly. */
export async function takeTurn(workload: Workload, actor: Actor): Promise<void> {
  if (actor.random() < 0.05) await comeBack(actor)
  await turns[workload](actor)
}

const turns: Record<Workload, (actor: Actor) => Promise<void>> = {
  async exclusive(actor) {
    const name = pick(actor.random, exclusiveNames(actor.prefix))
    const hold = await askOne(actor, name, (options) => actor.locks.acquire(name, options))
    if (hold) await section(actor, hold, [[name, hold.lease.fencingToken]])
  },

  async several(actor) {
    const names = exclusiveNames(actor.prefix)
    const hold = await ask(actor, {
      names,
      take: (options) => actor.locks.acquire(names, options),
      fencingTokens: ({ fencingTokens }) => names.map((name) => fencingTokens.get(name)!),
    })
    if (hold) await section(actor, hold, [...hold.lease.fencingTokens])
  },

  async 'readers-writers'(actor) {
    const name = `${actor.prefix}rw`
    const mode = actor.random() < 0.7 ? 'shared' : 'exclusive'
    const lock = actor.locks.readWriteLock(name)
    const side = mode === 'shared' ? lock.readLock() : lock.writeLock()
    const hold = await askOne(actor, name, (options) => side.acquire(options), {
      ...EXCLUSIVE,
      mode,
    })
    if (hold) await section(actor, hold, [[name, hold.lease.fencingToken]], mode)
  },

  async semaphore(actor) {
    const name = `${actor.prefix}semaphore`
    const weight = 1 + Math.floor(actor.random() * 2)
    const semaphore = actor.locks.semaphore(name, CAPACITY)
    const shape: Shape = { mode: 'semaphore', weight, capacity: CAPACITY }
    const hold = await askOne(
      actor,
      name,
      (options) => semaphore.acquire({ ...options, permits: weight }),
      shape,
    )
    if (!hold) return
    await stay(actor)
    await hold.release()
  },

  async election(actor) {
    const name = `${actor.prefix}election`
    const candidacy = actor.locks.election(name)
    const hold = await askOne(actor, name, (options) => candidacy.acquire(options))
    if (hold) await section(actor, hold, [[name, hold.lease.fencingToken]])
  },

  async job(actor) {
    const name = `${actor.prefix}job`
    let finish = (): void => {}
    const finished = new Promise<void>((resolve) => (finish = resolve))
    let ran: Promise<void> | undefined
    const take = (label: string): Promise<Lent | undefined> =>
      new Promise((resolve, reject) => {
        const work = ({ lease }: JobContext): Promise<void> => {
          resolve(new Lent(lease))
          return finished
        }
        ran = actor.locks
          .job(name, { every: 20, label }, work)
          .run()
          .then(() => resolve(undefined), reject)
      })
    const hold = await actor.witness.asks({
      names: [name],
      waits: false,
      take,
      fencingTokens: onlyFencingToken,
    })
    if (hold) await section(actor, hold, [[name, hold.lease.fencingToken]])
    finish()
    await ran
  },

  async detached(actor) {
    const name = pick(actor.random, exclusiveNames(actor.prefix))
    const handover = await withRandomWait(actor, (options) =>
      acquireDetached(actor, name, actor.ttlMs, options),
    )
    if (handover) actor.handOver(handover)
  },
}

export function acquireDetached(
  { locks, witness }: Actor,
  name: string,
  ttlMs: number,
  options: WaitOptions,
): Promise<TokenHandover | undefined> {
  return witness.asksDetached(name, ttlMs, {
    waits: options.wait !== 0,
    take: (label) => locks.acquire(name, { ...options, detached: true, ttl: ttlMs, label }),
  })
}

/**
 * Completes the critical section of a detached lease that another process has acquired: renews,
 * reads, writes and releases. Sometimes it then uses the stale token again.
 */
export async function takeOver(actor: Actor, handover: TokenHandover): Promise<void> {
  const { locks, witness, visits, ttlMs, random } = actor
  const { hold, name, fencingToken } = handover
  const caller: TokenCaller = {
    locks,
    record: (note, at) => witness.note(note, at),
    now: hostNow,
    wallMs: Date.now,
    getMarginMs,
  }
  await renewByToken(caller, handover, ttlMs)
  // Processes that share a token are one holder, so a fencing token cannot order their writes.
  if (!handover.isDuplicate) {
    const visitor = { process: witness.process, hold, fencingToken, mode: 'exclusive' } as const
    const read = await visits.read(name, visitor)
    await stay(actor)
    await visits.write(name, visitor, read)
  }
  await releaseByToken(caller, handover)
  if (random() < 0.2) await renewByToken(caller, handover, ttlMs)
  if (random() < 0.2) await releaseByToken(caller, handover)
}

/** A view of a lease that a job owns and releases. */
class Lent implements WithFencingToken {
  readonly #lease: Lease

  constructor(lease: Lease) {
    this.#lease = lease
  }

  get fencingToken(): bigint {
    return this.#lease.fencingToken
  }

  get signal(): AbortSignal {
    return this.#lease.signal
  }

  get remainingMs(): number {
    return this.#lease.remainingMs
  }

  assertHeld(): void {
    this.#lease.assertHeld()
  }

  /** Reports no clean release, because only the job receives the real result. */
  async release(): Promise<'lost'> {
    return 'lost'
  }
}

interface WithFencingToken extends Watched {
  readonly fencingToken: bigint
}

function onlyFencingToken({ fencingToken }: { readonly fencingToken: bigint }): readonly [bigint] {
  return [fencingToken]
}

function askOne<L extends WithFencingToken>(
  actor: Actor,
  name: string,
  take: (options: AcquireOptions) => Promise<L>,
  shape: Shape = EXCLUSIVE,
): Promise<Hold<L> | undefined> {
  return ask<L>(actor, { names: [name], take, fencingTokens: onlyFencingToken, shape })
}

interface Wish<L> extends Pick<Ask<L>, 'names' | 'fencingTokens' | 'shape'> {
  readonly take: (options: AcquireOptions) => Promise<L>
}

function ask<L extends Watched>(
  actor: Actor,
  { take, ...wish }: Wish<L>,
): Promise<Hold<L> | undefined> {
  return withRandomWait(actor, (options) =>
    actor.witness.asks({
      ...wish,
      waits: options.wait !== 0,
      take: (label): Promise<L | undefined> => take({ label, ...options }),
    }),
  )
}

/**
 * Acquires with random options: mostly blocking, but sometimes non-blocking, with a short timeout,
 * or with a signal that aborts at a random time.
 */
async function withRandomWait<T>(
  { random, ttlMs }: Actor,
  acquire: (options: WaitOptions) => Promise<T>,
): Promise<T | undefined> {
  const patience = random()
  // Most acquisitions omit `wait`, so that they fail during an outage. With `wait` they would
  // retry, and the fault might have no visible effect.
  const wait = patience < 0.1 ? { wait: 0 } : patience < 0.2 ? { wait: random() * ttlMs } : {}
  const signal = patience > 0.9 ? AbortSignal.timeout(Math.ceil(random() * 30)) : undefined
  try {
    return await acquire({ ...wait, ...(signal && { signal }) })
  } catch (error) {
    if (signal?.aborted || isUsual(error)) return undefined
    throw error
  }
}

/** Errors that also happen without a fault. */
function isUsual(error: unknown): boolean {
  const { code } = error as { readonly code?: unknown }
  return code === 'LOCK_HELD' || code === 'WAIT_TIMEOUT'
}

/** Runs a critical section: reads, waits, writes and releases. */
async function section(
  actor: Actor,
  hold: Hold,
  places: readonly (readonly [name: string, fencingToken: bigint])[],
  mode: 'exclusive' | 'shared' = 'exclusive',
): Promise<void> {
  const { visits, witness, late, random } = actor
  const own = places.map(([name, fencingToken]) => {
    return {
      name,
      visitor: {
        process: witness.process,
        hold: hold.id,
        fencingToken: Number(fencingToken),
        mode,
      },
    }
  })
  const read = await Promise.all(own.map(({ name, visitor }) => visits.read(name, visitor)))
  await stay(actor)
  try {
    hold.check()
  } catch {
    // The lease is lost. Write anyway, to test that the fenced register rejects it.
  }
  if (mode === 'exclusive')
    for (const [index, { name, visitor }] of own.entries())
      await visits.write(name, visitor, read[index]!)
  await hold.release()
  if (random() < 0.2 && late.length < LATE_MAX) late.push(...own)
}

/** Waits a few milliseconds, or occasionally up to one TTL to force a renewal. */
async function stay({ random, ttlMs }: Actor): Promise<void> {
  const ms = random() < 0.97 ? random() * 4 : random() * ttlMs
  const until = hostNow() + ms
  do await sleep(Math.max(0, until - hostNow()))
  while (hostNow() < until)
}

/** Accesses the registers with the fencing token of a lease that ended long ago. */
async function comeBack({ visits, late, random }: Actor): Promise<void> {
  const [old] = late.splice(Math.floor(random() * late.length), 1)
  if (!old) return
  const [fenced] = await visits.readLate(old.name, old.visitor)
  if (fenced.accepted && old.visitor.mode === 'exclusive')
    await visits.writeLate(old.name, old.visitor, fenced.version)
}

/** All names that workers lock. */
export function allNames(prefix: string): readonly string[] {
  return [
    ...exclusiveNames(prefix),
    ...['rw', 'semaphore', 'election', 'job'].map((name) => `${prefix}${name}`),
  ]
}
