/**
 * holdfast: locks that hold across processes and machines.
 *
 * Start with `connect`. A *lease* is the right to hold a *name* for a while. Its *fence* grows with every grant, so that a resource can
 * refuse an old holder.
 */
export { connect } from './connect.ts'
export type { ConnectOptions } from './config.ts'
export { Locks } from './locks.ts'
export type { ForceRelease, LockStatus } from './locks.ts'
export type { Duration } from './util/duration.ts'
export * from './errors.ts'
export type { HoldfastEvents } from './core/events.ts'
export type { BaseLease, Lease } from './core/lease.ts'
export type { Participant } from './admin/inspect.ts'
export type { AcquireOptions } from './core/options.ts'
export type { OwnerInfo } from './core/owner-info.ts'
export type { Election, Leader } from './primitives/election.ts'
export type { Lockable } from './primitives/lockable.ts'
export type { ReadWriteLock } from './primitives/mutex.ts'
export type { OnceOptions, OnceResult } from './primitives/once.ts'
export type { Semaphore } from './primitives/semaphore.ts'
export type { MultiLease } from './primitives/multi-lock.ts'
export type { Backend, Command, Diagnostic, BackendEvent, CommandResult } from './contract.ts'
