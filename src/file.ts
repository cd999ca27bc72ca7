/**
 * The `holdfast/file` entry point, which includes only the `file:` backend. It adds less than half
 * as much to a bundle as the main entry point.
 */
import { createFileBackend } from './backends/file/index.ts'
import { parseFileUrl } from './backends/file/url.ts'
import type { Locks } from './locks.ts'
import { ArgumentTypeError } from './errors.ts'
import { describeValue } from './util/format.ts'
import type { ConnectOptions } from './config.ts'
import { checkConnectOptions, createLocks } from './config.ts'

export * from './errors.ts'
export { subscribe } from './subscribe.ts'
export type { Health, HealthOptions } from './admin/health-checker.ts'
export type { Participant } from './core/owner-info.ts'
export type { ConnectOptions } from './config.ts'
export type { Diagnostic } from './contract.ts'
export type { HoldfastEvents, LeaseEventFields, LockEventFields } from './core/events.ts'
export type { LeaseState, ReleaseOutcome } from './core/held-lock.ts'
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
export type { CampaignOptions, Candidate } from './primitives/candidate.ts'
export type { DetachedLease, DetachedOptions } from './primitives/detached-lease.ts'
export type { Election, ObserveOptions } from './primitives/election.ts'
export type {
  Job,
  JobContext,
  JobEvent,
  JobOptions,
  JobResult,
  JobRun,
  JobSkip,
  JobStatus,
  JobSuccess,
} from './primitives/job.ts'
export type { Leader } from './primitives/leader.ts'
export type { Lockable, TryOptions } from './primitives/lockable.ts'
export type { MultiLease } from './primitives/multi-lock.ts'
export type { ReadWriteLock } from './primitives/mutex.ts'
export type { Semaphore, SemaphoreOptions } from './primitives/semaphore.ts'
export type { Clocks, Identity, Runtime, Timer } from './runtime/runtime.ts'
export type { EventPayloads } from './subscribe.ts'
export type { Period, PeriodLength } from './util/calendar.ts'
export type { Duration } from './util/duration.ts'

/**
 * Creates a lock client that stores its locks in a directory. It shares them with clients that
 * `holdfast` creates for the same URL.
 *
 * @param url - A `file:` URL.
 * @param options - The name prefix, and defaults for all locks.
 * @throws `TypeError` or `RangeError` if the URL has another scheme, or an option is invalid.
 * @throws `BackendError` with the code `INVALID_CONFIG` if the URL is malformed.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast/file'
 *
 * const locks = connect('file:~/.my-tool/locks')
 * await locks.run('settings', { wait: '1m' }, () => console.log('saving'))
 * ```
 */
export function connect(url: string, options: Omit<ConnectOptions, 'replicas'> = {}): Locks {
  if (typeof url !== 'string' || !url.startsWith('file:'))
    throw new ArgumentTypeError(
      `holdfast/file got ${describeValue(url)}; pass a file: URL, or import connect from 'holdfast'`,
    )
  checkConnectOptions(options)
  return createLocks(createFileBackend(parseFileUrl(url.trim())), options)
}
export type { Logger } from './util/log.ts'
