/** The errors of calls that are refused at once: by their own client, or by the server. */

import type { BackendPolicy, RejectedResult } from '../../contract.ts'
import { isServerError } from '../../errors/backoff.ts'
import {
  BackendError,
  type HoldfastError,
  LockBusyError,
  UnavailableError,
} from '../../errors/errors.ts'
import { formatDuration } from '../../util/format.ts'
import type { Dispatcher } from '../dispatch/dispatcher.ts'
import { formatExpiryHint, formatOwner } from '../request/format-owner.ts'
import type { ResolvedOptions } from '../request/options.ts'
import { decodeOwnerInfo } from '../request/owner-metadata.ts'
import { createDataLossError, createLockDelayError, describeCurrentOutage } from './choose-error.ts'
import type { LocalQueue, LocalQueues } from './local-queue.ts'
import type { LockDelay } from './lock-delay.ts'

interface RefusalDeps {
  readonly dispatcher: Dispatcher
  readonly localQueues: LocalQueues
  readonly lockDelay: LockDelay
  readonly backend: { readonly kind: string; readonly policy: BackendPolicy }
}

/** Returns the error of a call with `wait: 0` that would overtake the callers of its client. */
export function refuseOvertaking(
  deps: RefusalDeps,
  options: ResolvedOptions,
): HoldfastError | undefined {
  const { name, queueName, weight, capacity } = options
  const queue = deps.localQueues.get(queueName)
  if (!queue?.blocksTry(weight, capacity)) return undefined
  return (
    findOutage(deps, options, queue) ?? new LockBusyError(name, { holder: 'an earlier caller' })
  )
}

/** Returns the error of a waiting call that would exceed its `maxWaiters`. */
export function refuseExcess(
  deps: RefusalDeps,
  options: ResolvedOptions,
): HoldfastError | undefined {
  const { name, queueName, weight, capacity, maxWaiters } = options
  const queue = deps.localQueues.get(queueName)
  if (!queue?.exceedsMaxWaiters(weight, capacity, maxWaiters)) return undefined
  return new LockBusyError(name, { maxWaiters, outage: findOutage(deps, options, queue) })
}

/** Returns the error of an outage that explains the callers in a queue, if one is known. */
function findOutage(
  { dispatcher, lockDelay, backend }: RefusalDeps,
  { name, queueName }: ResolvedOptions,
  queue: LocalQueue,
): HoldfastError | undefined {
  if (lockDelay.find(queueName)?.isConfirmed) return createLockDelayError(name, backend.kind)
  if (queue.isAfterDataLoss) return createDataLossError(name, backend.kind)
  // Queued callers poll, and so notice an outage themselves. The client's may be another shard's.
  const outage = queue.outage.current ?? (queue.isBusy ? undefined : dispatcher.outage.current)
  if (!outage) return undefined
  const { cause } = outage
  if (isServerError(cause)) return cause
  return new UnavailableError(name, describeCurrentOutage(backend.kind, cause), { cause })
}

/** Returns the error of a request that the server has rejected. */
export function createRejectionError(
  { backend }: RefusalDeps,
  { name, kind }: ResolvedOptions,
  result: RejectedResult,
): HoldfastError {
  if (result.reason === 'capacity-mismatch') {
    const message = `the ${kind} "${name}" has requests that this version of holdfast did not write. Stop the program that wrote them, or use another name.`
    return new BackendError('STORE_CORRUPT', message)
  }
  const holder = decodeOwnerInfo(result.holderMetadata)
  const expiryHint = formatExpiryHint(holder, formatDuration(result.retryAfterMs), backend.policy)
  return new LockBusyError(name, { holder: formatOwner(holder), expiryHint })
}
