/** What `holdfast` and the entry point of each backend export, apart from their own `connect`. */
export {
  HoldfastError,
  LeaseLostError,
  LockBusyError,
  StaleFencingTokenError,
  isHoldfastError,
} from '../errors/errors.ts'
export { httpStatus } from '../errors/http-status.ts'
export { Locks } from '../locks.ts'
export { subscribe } from '../telemetry/subscribe.ts'
export type { Target } from '../connect/select-backend.ts'
export type { PingOptions, PingResult } from '../admin/health-checker.ts'
export type { ConnectOptions } from '../connect/config.ts'
export type { Diagnostic } from '../contract.ts'
export type {
  HoldfastEvents,
  JobEvent,
  LeaseEventFields,
  LockEventFields,
} from '../core/lease/events.ts'
export type { LeaseState, ReleaseOutcome } from '../core/lease/held-lock.ts'
export type { BaseLease, Lease, MultiLease } from '../core/lease/lease.ts'
export type { AcquireOptions, LeaseOptions, WaitOptions } from '../core/request/options.ts'
export type { Mode, QueueKind } from '../core/request/lock-types.ts'
export type { OwnerInfo, ParentLock, Participant } from '../core/request/owner-info.ts'
export type { Admin, LockStatus, QueueOptions, RequestReleaseOptions } from '../admin/admin.ts'
export type { AnyHoldfastError, HoldfastErrorCode, LossReason } from '../errors/errors.ts'
export type { CampaignOptions, Candidate } from '../primitives/candidate.ts'
export type { DetachedLease, DetachedOptions } from '../primitives/detached-lease.ts'
export type { Election, ObserveOptions } from '../primitives/election.ts'
export type {
  Job,
  JobAttempt,
  JobContext,
  JobOperation,
  JobOperationOptions,
  JobOptions,
  JobResult,
  JobRetry,
  JobRun,
  JobRunOptions,
  JobStartOptions,
  JobStatus,
  JobTriggerOptions,
} from '../jobs/types.ts'
export type { FailedTerm } from '../primitives/failed-terms.ts'
export type { Leader } from '../primitives/leader.ts'
export type { Lockable, TryRunResult } from '../primitives/lockable.ts'
export type { ReadWriteLock } from '../primitives/mutex.ts'
export type { Semaphore, SemaphoreOptions } from '../primitives/semaphore.ts'
export type { Duration } from '../validation/duration.ts'
export type { Logger } from '../log/log.ts'
