/** Runs a function under a held lease, releases the lease, and decides how the call ends. */

import type { ClientServices } from '../core/client-services.ts'
import type { InternalLease } from '../core/lease/lease-handle.ts'
import { runInLockContext } from '../core/lock-context.ts'
import { getErrorCode } from '../errors/error-info.ts'
import { HoldfastError, LeaseLostError } from '../errors/errors.ts'
import { formatError } from '../errors/format-error.ts'
import { absorbAbort } from '../runtime/absorb-abort.ts'
import { finishWork } from '../validation/unfinished-work.ts'

/**
 * Calls `fn` under a held lease, and releases the lease. Throws if it was lost, unless `fn` ends
 * with a guarded transaction that committed.
 *
 * @param isFailureLogged - Whether the caller logs a rejection, and names a lost lease there.
 */
export async function runAndRelease<L extends InternalLease, T>(
  client: ClientServices,
  lease: L,
  fn: (lease: L) => T | Promise<T>,
  isFailureLogged = false,
): Promise<T> {
  const endRun = client.shutdown.enterCriticalSection(lease.parts)
  for (const part of lease.parts) part.setFunction(fn)
  const releaseAndEndRun = async (): Promise<void> => {
    await lease.release()
    endRun()
  }
  let isRunning = true
  let isAbandoned = false
  let endsWithCommit = false
  const work = async (): Promise<T> => {
    try {
      // Do not start `fn` if the lease has ended since the grant, for example through `close()`.
      lease.assertHeld()
      const result = await runInLockContext(client, lease, () =>
        lease.trace ? lease.trace.runCriticalSection(() => fn(lease)) : fn(lease),
      )
      const finishing = finishWork(lease.parts[0]!.name, result)
      if (finishing) await finishing
      return result
    } catch (error) {
      // If `fn` outlived the grace period after a lease loss, `run` has already rejected with
      // `LeaseLostError`. Emit the error of `fn` as a warning, or it would go unreported.
      if (isAbandoned && !isCausedByAbort(error, lease.signal))
        client.log.warn(
          'LEASE_LOST',
          `the function under "${lease.parts[0]!.name}" has failed after its lease was lost: ${formatError(error)}`,
        )
      const rejection = chooseRejection(lease, error)
      abortRemainingWork(lease, error)
      throw rejection
    } finally {
      lease.refuseTransactions()
      const { transactions } = lease
      endsWithCommit = transactions?.hasJustCommitted === true
      // The function may not have awaited a transaction, as after a failure in `Promise.all`.
      if (transactions?.isOpen) await transactions.waitUntilIdle()
      isRunning = false
      if (isAbandoned) void releaseAndEndRun()
    }
  }
  let value: T
  try {
    value = await runWithLossGracePeriod(client, lease, work)
  } catch (error) {
    // If `fn` is still running `grace` after the lease was lost, reject now, but release only when
    // `fn` ends. The client declares the loss `margin` before the server-side expiry, and with a
    // long TTL that exceeds `grace`, so the lock may still be keeping other clients out.
    isAbandoned = isRunning
    if (!isAbandoned) await releaseAndEndRun()
    const { loss } = lease
    // The error of `fn` is more specific than the loss. Other calls may share that error, so it
    // cannot carry the loss.
    if (loss && !isLossOf(lease, error) && !isFailureLogged)
      client.log.warnSync('LEASE_LOST', loss.message)
    throw error
  }
  // Release before checking for a lost lease, because the server's reply to the release may be the
  // first sign of the loss.
  const released = releaseAndEndRun()
  // Not after an error, which may end the process and leave the claimed lock for its whole TTL.
  client.wakeSuccessors(lease)
  await released
  const { loss } = lease
  if (!loss) return value
  if (!endsWithCommit) throw loss.withOutcome({ result: value })
  warnOfLossAfterCommit(client, loss)
  return value
}

/** Returns the error with which `run` rejects, at the moment at which its function has thrown. */
function chooseRejection(lease: InternalLease, thrown: unknown): unknown {
  // The result of a nested `run` is not that of this function, which the error has interrupted.
  if (thrown instanceof LeaseLostError) return thrown.hasResult ? thrown.withOutcome({}) : thrown
  // Libraries report the abort of `lease.signal` with an error of their own. Node's APIs add the
  // signal's reason as its cause, and axios adds none.
  const { cause } = Object(thrown) as Partial<Error>
  const isCanceled = cause === undefined ? hasAbortName(thrown) : isLossOf(lease, cause)
  return (isCanceled && lease.loss) || thrown
}

/** Whether an error is the loss of one of the lease's names. */
function isLossOf({ parts }: InternalLease, error: unknown): boolean {
  return parts.some(({ loss }) => loss && loss === error)
}

function hasAbortName(thrown: unknown): boolean {
  const { name } = Object(thrown) as Partial<Error>
  // axios reports an aborted request as `CanceledError` instead of `AbortError`.
  return name === 'AbortError' || name === 'CanceledError'
}

/**
 * Aborts the signal of a function that has thrown, as Go's errgroup cancels its context. The other
 * branches of a `Promise.all` are still running, and must stop before the lock is released.
 */
export function abortRemainingWork({ parts }: InternalLease, cause: unknown): void {
  const { name } = parts[0]!
  const message = `the function under "${name}" has thrown, so its lock is released. Stop the work that it has started.`
  const reason = absorbAbort(new HoldfastError('STOPPED', name, message, { cause }))
  for (const part of parts) part.interrupt(reason)
}

/** Reports the loss of a lease whose `run` succeeds, because its function has ended with a commit. */
export function warnOfLossAfterCommit(
  { log }: ClientServices,
  { lockName, reason }: LeaseLostError,
): void {
  log.warnSync(
    'LEASE_LOST',
    `the lease on "${lockName}" was lost (${reason}), but its guarded transaction has committed. Work outside of that transaction may have overlapped with another holder.`,
  )
}

/**
 * Whether an error results from the abort of a signal: it is the signal's reason, an `AbortError`,
 * or directly caused by one of them.
 */
export function isCausedByAbort(thrown: unknown, { aborted, reason }: AbortSignal): boolean {
  const isAbortError = (error: Partial<Error>): boolean =>
    hasAbortName(error) || getErrorCode(error) === getErrorCode(reason)
  const { name, cause } = Object(thrown) as Partial<Error>
  // Node's APIs wrap the signal's reason in an `AbortError`. A timeout is the caller's own signal.
  if (name === 'AbortError' && (Object(cause) as Partial<Error>).name === 'TimeoutError')
    return false
  // Follow only one `cause`, because the chain can be circular.
  return aborted && (isAbortError(Object(thrown)) || isAbortError(Object(cause)))
}

/**
 * Awaits `work`, but rejects with the loss if it is still running `grace` after a lease loss. A
 * guarded transaction that is open then may have sent its commit, so `grace` restarts when it ends.
 */
async function runWithLossGracePeriod<T>(
  client: ClientServices,
  lease: InternalLease,
  work: () => Promise<T>,
): Promise<T> {
  const cleanups: (() => void)[] = []
  let isSettled = false
  const abandoned = new Promise<never>((_, reject) => {
    const startGracePeriod = (): void => {
      const { loss } = lease
      if (!loss || isSettled) return
      const graceTimer = client.timing.timeouts.scheduleAfter(client.limits.graceMs, () => {
        const { transactions } = lease
        if (transactions?.isOpen) void transactions.waitUntilIdle().then(startGracePeriod)
        else reject(loss)
      })
      cleanups.push(client.timing.runtime.stayAlive(), () => graceTimer.cancel())
    }
    for (const each of lease.parts)
      cleanups.push(each.addInternalListener('lost', startGracePeriod))
    startGracePeriod()
  })
  try {
    return await Promise.race([work(), abandoned])
  } finally {
    isSettled = true
    for (const cleanUp of cleanups) cleanUp()
  }
}
