/** holdfast with only the `file:` backend. In a bundled tool, it is less than half the size. */
import { inFiles } from './backends/file/index.ts'
import { parseFileUrl } from './backends/file/url.ts'
import type { Locks } from './locks.ts'
import { ArgumentTypeError } from './errors.ts'
import { describe } from './util/format.ts'
import type { ConnectOptions } from './config.ts'
import { checkConnectOptions, createLocks } from './config.ts'

export * from './errors.ts'
export type { Participant } from './admin/inspect.ts'
export type { ConnectOptions } from './config.ts'
export type { Diagnostic } from './contract.ts'
export type { HoldfastEvents, LeaseEventFields, LockEventFields } from './core/events.ts'
export type { LeaseState } from './core/held-lock.ts'
export type { ReleaseOutcome } from './core/release-outcome.ts'
export type { BaseLease, Lease } from './core/lease.ts'
export type { AcquireOptions, LeaseOptions, Mode, QueueKind, WaitOptions } from './core/options.ts'
export type { OwnerInfo, ParentLock } from './core/owner-info.ts'
export type {
  ForceRelease,
  LockStatus,
  Locks,
  QueueOptions,
  RequestReleaseOptions,
} from './locks.ts'
export type { Election, Leader, ObserveOptions } from './primitives/election.ts'
export type { Lockable, TryOptions } from './primitives/lockable.ts'
export type { MultiLease } from './primitives/multi-lock.ts'
export type { ReadWriteLock } from './primitives/mutex.ts'
export type { OnceOptions, OnceResult } from './primitives/once.ts'
export type { Semaphore, SemaphoreOptions } from './primitives/semaphore.ts'
export type { Clocks, Identity, Runtime, Timer } from './runtime/runtime.ts'
export type { Duration } from './util/duration.ts'

/** As `connect` of `holdfast`, with the same locks. It only takes a `file:` URL. */
export function connect(url: string, options: Omit<ConnectOptions, 'replicas'> = {}): Locks {
  if (typeof url !== 'string' || !url.startsWith('file:'))
    throw new ArgumentTypeError(
      `holdfast/file got ${describe(url)}; pass a file: URL, or import connect from 'holdfast'`,
    )
  checkConnectOptions(options)
  return createLocks(inFiles(parseFileUrl(url.trim())), options)
}
