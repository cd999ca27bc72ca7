/**
 * The contract, errors and constants for backend authors. Implement {@link Backend}, and test it
 * with `conformance()` from `holdfast/testing`.
 *
 * @module holdfast/backend
 */
export { CLAIM_LEASE_FACTOR, MAX_CAPACITY, TOMBSTONE_TTL_MS } from './contract.ts'
export type {
  AcquireCommand,
  AcquireResult,
  Backend,
  BackendEvent,
  BackendPolicy,
  Command,
  CommandResult,
  ConnectionActivity,
  Diagnostic,
  ForceReleaseCommand,
  HeldResult,
  InspectCommand,
  LockRequest,
  NotFoundResult,
  Op,
  PendingOperation,
  QueueSnapshot,
  RejectedResult,
  ReleaseCommand,
  RenewCommand,
  RenewResult,
  RequestRef,
  RequestSnapshot,
  WaitingResult,
} from './contract.ts'
export { BackendError } from './errors.ts'
export type { BackendErrorCode } from './errors.ts'
