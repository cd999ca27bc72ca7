/**
 * One run of a periodic job. A successful run is recorded by retaining its lock until the job is
 * due again, so only the release tells other replicas that the job is done.
 */
import type { Client } from '../core/client.ts'
import type { LeaseHandle } from '../core/lease.ts'
import { getErrorMessage } from '../util/error-info.ts'
import { warn, warnSync } from '../util/warnings.ts'

/**
 * A job is blocked for this share of its period, because no schedule is exact: the next run may
 * start slightly earlier in its hour, one night per year has 23 hours, and February has 28 days.
 */
const PERIOD_SHARE = 0.9

export interface JobRun {
  /** Records that the job is due again after `everyMs`. Call it before releasing the lease. */
  succeed(everyMs: number): void
}

/** Starts a run under a lease that was granted just now. */
export function beginJobRun(client: Client, lease: LeaseHandle): JobRun {
  const { clock, runtime } = client.timing
  const lock = lease.heldLock
  const startedAtWallMs = runtime.wallMs()
  const stopWatchingExit = lease.addInternalListener('exiting', () =>
    warn(
      'JOB_INTERRUPTED',
      `"${lease.name}" was interrupted, because the process is exiting; the next call runs it again.`,
    ),
  )
  return {
    succeed(everyMs) {
      stopWatchingExit()
      // After a loss, the caller gets an error, so the run has not succeeded.
      if (lock.expireIfDue()) return
      if (lock.releaseCalled) {
        const message = describeUnconfirmedRun(lease, 'the job has released its own lease')
        return warn('JOB_COMPLETION_UNCONFIRMED', message)
      }
      // With a local backend, the lease clock stops during a system suspend, but schedules do not.
      const elapsedWallMs = runtime.wallMs() - startedAtWallMs
      const suspendedMs = Math.max(0, elapsedWallMs - (clock.now() - lock.heldSince))
      const dueAt = lock.heldSince + PERIOD_SHARE * everyMs - suspendedMs
      lock.retainUntil(dueAt)
      confirmCompletion(client, lease, dueAt)
    },
  }
}

/**
 * If the release fails, keeps the client open and the process alive while it is retried. Otherwise
 * a server restart at that moment would let another replica repeat the job.
 */
function confirmCompletion(client: Client, lease: LeaseHandle, dueAt: number): void {
  const { timing, releaser, shutdown, dispatcher } = client
  const lock = lease.heldLock
  const { name, fencingToken } = lock.ref
  // A retry also succeeds if the lease had expired, in which case nothing is retained.
  const isRetained = (): Promise<boolean> =>
    dispatcher.send({ op: 'inspect', name, maxWaiters: 0 }).then(
      (snapshot) => snapshot?.holders.some((each) => each.fencingToken === fencingToken) ?? false,
      () => false,
    )
  releaser.observeRetries(lock.ref, async (failure, retries) => {
    const remainingMs = dueAt - timing.clock.now()
    if (remainingMs <= 0 || lock.state !== 'released') return void (await retries)
    const checked = retries.then(async (hasSucceeded) => {
      if ((hasSucceeded && (await isRetained())) || timing.clock.now() > dueAt) return
      warnSync(
        'JOB_COMPLETION_UNCONFIRMED',
        describeUnconfirmedRun(lease, getErrorMessage(failure)),
      )
    })
    shutdown.delayDisconnect(timing.sleep(remainingMs, (wake) => void checked.then(wake)))
    await checked
  })
}

function describeUnconfirmedRun({ heldLock }: LeaseHandle, reason: string): string {
  const name = heldLock.ref.name.slice(heldLock.ref.name.indexOf(':') + 1)
  return `the work under "${name}" has completed, but the server has not acknowledged the completion (${reason}). It may run again before its period has ended.`
}
