import type { LeaseHandle } from '../lease/lease-handle.ts'
import type { OwnerMetadata } from '../request/owner-metadata.ts'

/** The code that is acquiring a lock. */
export interface Caller {
  /** The leases of the caller and its enclosing code. */
  readonly heldLeases: readonly LeaseHandle[]
  /** The stack trace of the call. Only captured for a possible self-deadlock. */
  readonly stack?: string | undefined
  /** Metadata to add to the default description of this process. */
  readonly metadata?: Partial<OwnerMetadata> | undefined
  /**
   * Whether the caller may roll back a grant, or retry after a failure. Neither emits an event. A
   * caller that keeps the lease calls its `announce`.
   */
  readonly isTentative?: boolean
  /** Whether the server has just refused a try of this call. */
  readonly wasRefused?: boolean
  /** Whether the caller, like a try, needs no place in the queue during the lock delay. */
  readonly isUnordered?: boolean
}
