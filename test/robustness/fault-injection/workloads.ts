/**
 * The workloads. Each iteration acquires one kind of lock, and reads and writes its registers.
 *
 * A worker checks its lease and then writes regardless of the result, as real code does when it is
 * paused between the two. The fenced register must then reject the write. Occasionally a worker
 * reuses a fencing token long after its release, as if it had been paused all that time.
 */

import type { Lease } from '../../../src/core/lease/lease.ts'
import type { AcquireOptions, WaitOptions } from '../../../src/core/request/options.ts'
import type { JobContext } from '../../../src/jobs/types.ts'
import type { Locks } from '../../../src/locks.ts'
import { hostNow, sleep } from '../../harness/clocks/host-clock.ts'
import type { Accessor } from '../../harness/history/register.ts'
import {
  releaseByToken,
  renewByToken,
  type TokenCaller,
  type TokenHandover,
} from '../../harness/history/token-calls.ts'
import { pick, type Random } from '../../harness/random.ts'
import {
  type AcquireRequest,
  EXCLUSIVE,
  getMarginMs,
  type Hold,
  type LeaseRecorder,
  type LockShape,
  type ObservedLease,
} from './lease-recorder.ts'
import type { RegisterClient } from './register-client.ts'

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
export type LockClient = Pick<
  Locks,
  'acquire' | 'renew' | 'release' | 'readWriteLock' | 'semaphore' | 'election' | 'job' | 'close'
>

/** The context of a workload iteration. */
export interface WorkloadContext {
  readonly locks: LockClient
  readonly recorder: LeaseRecorder
  readonly registers: Pick<RegisterClient, 'read' | 'write' | 'readStale' | 'writeStale'>
  /** The prefix of all lock names. */
  readonly prefix: string
  readonly ttlMs: number
  readonly random: Random
  /** Ended holds, whose fencing tokens the worker may reuse. */
  readonly endedHolds: EndedHold[]
  /** Passes the token of a detached lease to another actor, which calls `takeOver`. */
  readonly handOver: (handover: TokenHandover) => void
}

interface EndedHold {
  readonly name: string
  readonly accessor: Accessor
}

/** The capacity of the semaphore. */
const CAPACITY = 3
const MAX_ENDED_HOLDS = 20

/** The names of exclusive locks. A lease of `several` takes all of them. */
export function exclusiveNames(prefix: string): readonly string[] {
  return ['x1', 'x2'].map((name) => `${prefix}${name}`)
}

/** Runs one iteration of a workload. Rejects if the acquisition fails unexpectedly. */
export async function runIteration(workload: Workload, context: WorkloadContext): Promise<void> {
  if (context.random() < 0.05) await accessWithStaleToken(context)
  await ITERATIONS[workload](context)
}

const ITERATIONS: Record<Workload, (context: WorkloadContext) => Promise<void>> = {
  async exclusive(context) {
    const name = pick(context.random, exclusiveNames(context.prefix))
    const hold = await acquireOne(context, name, (options) => context.locks.acquire(name, options))
    if (hold) await runSection(context, hold, [[name, hold.lease.fencingToken]])
  },

  async several(context) {
    const names = exclusiveNames(context.prefix)
    const hold = await acquire(context, {
      names,
      take: (options) => context.locks.acquire(names, options),
      fencingTokens: ({ fencingTokens }) => names.map((name) => fencingTokens.get(name)!),
    })
    if (hold) await runSection(context, hold, [...hold.lease.fencingTokens])
  },

  async 'readers-writers'(context) {
    const name = `${context.prefix}rw`
    const mode = context.random() < 0.7 ? 'shared' : 'exclusive'
    const lock = context.locks.readWriteLock(name)
    const side = mode === 'shared' ? lock.readLock() : lock.writeLock()
    const hold = await acquireOne(context, name, (options) => side.acquire(options), {
      ...EXCLUSIVE,
      mode,
    })
    if (hold) await runSection(context, hold, [[name, hold.lease.fencingToken]], mode)
  },

  async semaphore(context) {
    const name = `${context.prefix}semaphore`
    const weight = 1 + Math.floor(context.random() * 2)
    const semaphore = context.locks.semaphore(name, CAPACITY)
    const shape: LockShape = { mode: 'semaphore', weight, capacity: CAPACITY }
    const hold = await acquireOne(
      context,
      name,
      (options) => semaphore.acquire({ ...options, permits: weight }),
      shape,
    )
    if (!hold) return
    await simulateWork(context)
    await hold.release()
  },

  async election(context) {
    const name = `${context.prefix}election`
    const candidacy = context.locks.election(name)
    const hold = await acquireOne(context, name, (options) => candidacy.acquire(options))
    if (hold) await runSection(context, hold, [[name, hold.lease.fencingToken]])
  },

  async job(context) {
    const name = `${context.prefix}job`
    let finish = (): void => {}
    const finished = new Promise<void>((resolve) => (finish = resolve))
    let ran: Promise<void> | undefined
    const take = (label: string): Promise<JobLease | undefined> =>
      new Promise((resolve, reject) => {
        const work = async ({ lease }: JobContext): Promise<void> => {
          resolve(new JobLease(lease))
          await finished
          // A success ends the runs for a second, which is the shortest period.
          if (context.random() < 0.9) throw new Error('the job has failed')
        }
        ran = context.locks
          .job(name, { cron: '* * * * * *', label }, work)
          .run()
          .then(() => resolve(undefined), reject)
      })
    const hold = await context.recorder.acquire({
      names: [name],
      waits: false,
      take,
      fencingTokens: onlyFencingToken,
    })
    if (hold) await runSection(context, hold, [[name, hold.lease.fencingToken]])
    finish()
    await ran
  },

  async detached(context) {
    const name = pick(context.random, exclusiveNames(context.prefix))
    const handover = await withRandomWait(context, (options) =>
      acquireDetached(context, name, context.ttlMs, options),
    )
    if (handover) context.handOver(handover)
  },
}

export function acquireDetached(
  { locks, recorder }: WorkloadContext,
  name: string,
  ttlMs: number,
  options: WaitOptions,
): Promise<TokenHandover | undefined> {
  return recorder.acquireDetached(name, ttlMs, {
    waits: options.wait !== 0,
    take: (label) => locks.acquire(name, { ...options, detached: true, ttl: `${ttlMs}ms`, label }),
  })
}

/**
 * Completes the critical section of a detached lease that another process has acquired: renews,
 * reads, writes and releases. Sometimes it then uses the stale token again.
 */
export async function takeOver(context: WorkloadContext, handover: TokenHandover): Promise<void> {
  const { locks, recorder, registers, ttlMs, random } = context
  const { hold, name, fencingToken } = handover
  const caller: TokenCaller = {
    locks,
    record: (record, at) => recorder.record(record, at),
    now: hostNow,
    wallMs: Date.now,
    getMarginMs,
  }
  await renewByToken(caller, handover, ttlMs)
  // Processes that share a token are one holder, so a fencing token cannot order their writes.
  if (!handover.isDuplicate) {
    const accessor = { process: recorder.process, hold, fencingToken, mode: 'exclusive' } as const
    const read = await registers.read(name, accessor)
    await simulateWork(context)
    await registers.write(name, accessor, read)
  }
  await releaseByToken(caller, handover)
  if (random() < 0.2) await renewByToken(caller, handover, ttlMs)
  if (random() < 0.2) await releaseByToken(caller, handover)
}

/** A view of a lease that a job owns and releases. */
class JobLease implements WithFencingToken {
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

interface WithFencingToken extends ObservedLease {
  readonly fencingToken: bigint
}

function onlyFencingToken({ fencingToken }: { readonly fencingToken: bigint }): readonly [bigint] {
  return [fencingToken]
}

function acquireOne<L extends WithFencingToken>(
  context: WorkloadContext,
  name: string,
  take: (options: AcquireOptions) => Promise<L>,
  shape: LockShape = EXCLUSIVE,
): Promise<Hold<L> | undefined> {
  return acquire<L>(context, { names: [name], take, fencingTokens: onlyFencingToken, shape })
}

interface WorkloadRequest<L> extends Pick<AcquireRequest<L>, 'names' | 'fencingTokens' | 'shape'> {
  readonly take: (options: AcquireOptions) => Promise<L>
}

/** Occasionally sets a `maxHold`, and returns the hold only when that and a margin have passed. */
async function acquire<L extends ObservedLease>(
  context: WorkloadContext,
  { take, ...request }: WorkloadRequest<L>,
): Promise<Hold<L> | undefined> {
  const { random, ttlMs } = context
  const limit = random() < 0.01 ? { maxHold: ttlMs / 20 } : undefined
  const hold = await withRandomWait(context, (options) =>
    context.recorder.acquire({
      ...request,
      ttlMs,
      waits: options.wait !== 0,
      take: (label): Promise<L | undefined> => take({ label, ...options, ...limit }),
    }),
  )
  if (hold && limit) await sleep(0.4 * ttlMs)
  return hold
}

/**
 * Acquires with random options: mostly blocking, but sometimes non-blocking, with a short timeout,
 * or with a signal that aborts at a random time.
 */
async function withRandomWait<T>(
  { random, ttlMs }: WorkloadContext,
  acquire: (options: WaitOptions) => Promise<T>,
): Promise<T | undefined> {
  const roll = random()
  // Most acquisitions omit `wait`, so that they fail during an outage. With `wait` they would
  // retry, and the fault might have no visible effect.
  const wait = roll < 0.1 ? { wait: 0 } : roll < 0.2 ? { wait: random() * ttlMs } : {}
  const signal = roll > 0.9 ? AbortSignal.timeout(Math.ceil(random() * 30)) : undefined
  try {
    return await acquire({ ...wait, ...(signal && { signal }) })
  } catch (error) {
    if (signal?.aborted || isExpected(error)) return undefined
    throw error
  }
}

/** Errors that also happen without a fault. */
function isExpected(error: unknown): boolean {
  const { code } = error as { readonly code?: unknown }
  return code === 'LOCK_BUSY'
}

/** Runs a critical section: reads, waits, writes and releases. */
async function runSection(
  context: WorkloadContext,
  hold: Hold,
  grants: readonly (readonly [name: string, fencingToken: bigint])[],
  mode: 'exclusive' | 'shared' = 'exclusive',
): Promise<void> {
  const { registers, recorder, endedHolds, random } = context
  const own = grants.map(([name, fencingToken]) => {
    return {
      name,
      accessor: {
        process: recorder.process,
        hold: hold.id,
        fencingToken: Number(fencingToken),
        mode,
      },
    }
  })
  const read = await Promise.all(own.map(({ name, accessor }) => registers.read(name, accessor)))
  await simulateWork(context)
  try {
    hold.check()
  } catch {
    // The lease is lost. Write anyway, to test that the fenced register rejects it.
  }
  if (mode === 'exclusive')
    for (const [index, { name, accessor }] of own.entries())
      await registers.write(name, accessor, read[index]!)
  await hold.release()
  if (random() < 0.2 && endedHolds.length < MAX_ENDED_HOLDS) endedHolds.push(...own)
}

/** Waits a few milliseconds, or occasionally up to one TTL to force a renewal. */
async function simulateWork({ random, ttlMs }: WorkloadContext): Promise<void> {
  const ms = random() < 0.97 ? random() * 4 : random() * ttlMs
  const until = hostNow() + ms
  do await sleep(Math.max(0, until - hostNow()))
  while (hostNow() < until)
}

/** Accesses the registers with the fencing token of a lease that ended long ago. */
async function accessWithStaleToken({
  registers,
  endedHolds,
  random,
}: WorkloadContext): Promise<void> {
  const [old] = endedHolds.splice(Math.floor(random() * endedHolds.length), 1)
  if (!old) return
  const [fenced] = await registers.readStale(old.name, old.accessor)
  if (fenced.accepted && old.accessor.mode === 'exclusive')
    await registers.writeStale(old.name, old.accessor, fenced.version)
}

/** All names that workers lock. */
export function allNames(prefix: string): readonly string[] {
  return [
    ...exclusiveNames(prefix),
    ...['rw', 'semaphore', 'election', 'job'].map((name) => `${prefix}${name}`),
  ]
}
