/** Campaigns in the background, and reports terms through callbacks, as client-go's `leaderelection`. */

import { AsyncLocalStorage } from 'node:async_hooks'
import type { ClientServices } from '../core/client-services.ts'
import {
  campaignFailureChannel,
  type CampaignStatus,
  campaignStatusChannel,
  leaderFailureChannel,
} from '../core/lease/events.ts'
import type { LeaseHandle } from '../core/lease/lease-handle.ts'
import type { Lease } from '../core/lease/lease.ts'
import { runInLockContext } from '../core/lock-context.ts'
import type { LeaseOptions } from '../core/request/options.ts'
import { getErrorCode } from '../errors/error-info.ts'
import type { HoldfastError, LeaseLostError } from '../errors/errors.ts'
import { formatError, getStackFrames } from '../errors/format-error.ts'
import { onAbort } from '../util/abort.ts'
import { checkNotLazy, finishWork } from '../validation/unfinished-work.ts'
import { type BackgroundTask, replaceTask } from './background-task.ts'
import { isCausedByAbort } from './critical-section.ts'
import type { Leader } from './leader.ts'

/**
 * Options for `election.campaign()`. A callback may be async. An error that the abort of
 * `term.signal` caused is ignored, and so is a `StaleFencingTokenError` of a term that has ended.
 */
export interface CampaignOptions extends LeaseOptions {
  /** Stops the campaign when it aborts, like {@link Candidate.stop}. */
  readonly signal?: AbortSignal | undefined
  /**
   * Called when this process is elected. It can start the work and return, or do the work until
   * `term.signal` aborts. Returning does not end the term; `term.release()` does.
   *
   * If it throws, the leader resigns: `term.signal` aborts, `onStoppedLeading` runs, and then the
   * lease is released. This process campaigns again after a backoff, which doubles from 250 ms to
   * 10 s, less up to half as jitter. A term of 10 s resets the backoff.
   */
  readonly onStartedLeading: (term: Lease) => unknown
  /**
   * Called once for each term, when `term.signal` has aborted and `onStartedLeading` has settled.
   * Unless the lease was lost or released, no other candidate leads until this callback settles.
   *
   * It also runs after `onStartedLeading` has thrown, so it must handle a partly started service.
   * If it throws, that service may still run, so the campaign ends and {@link Candidate.done}
   * rejects.
   *
   * @param reason - The abort reason of `term.signal`: `LEASE_LOST`, `STOPPED` or `CLOSED`.
   */
  readonly onStoppedLeading?:
    | ((
        reason: LeaseLostError | (HoldfastError & { readonly code: 'STOPPED' | 'CLOSED' }),
      ) => unknown)
    | undefined
  /**
   * Called with the current leader and then with each new one, which may be this process. It is not
   * ordered with the other callbacks, and can miss a short term. On etcd, it is also called when a
   * Go leader changes its label with `Proclaim`. The fencing token then stays the same.
   */
  readonly onNewLeader?: ((leader: Leader) => unknown) | undefined
  /**
   * Receives each error of `onStartedLeading` and `onNewLeader`, which is also logged as the
   * warning `HOLDFAST_CAMPAIGN_RETRYING`. The campaign continues, and does not wait for this
   * callback. To leave the election instead, call {@link Candidate.stop}.
   *
   * @defaultValue none
   */
  readonly onError?: ((error: unknown) => unknown) | undefined
}

/** A campaign that runs in the background. It keeps the process alive until it has ended. */
export interface Candidate {
  /**
   * Whether this process leads, by the local clock and without I/O. It is `false` as soon as the
   * term's deadline has passed or a stop was requested.
   */
  readonly isLeader: boolean
  /**
   * Resolves when the campaign was stopped or replaced, and its last term is released. Rejects if
   * the server refuses the campaign at its start, as with a wrong password, or if `onStoppedLeading`
   * throws. That error is also emitted as the warning `HOLDFAST_CAMPAIGN_FAILED`, and never causes
   * an unhandled rejection.
   */
  readonly done: Promise<void>
  /**
   * Ends the current term, if any, and leaves the election. It is idempotent, and never rejects.
   *
   * @returns A promise that resolves when {@link done} settles. Inside `onStartedLeading` or
   *   `onStoppedLeading` it resolves immediately, because the campaign waits for that callback.
   */
  stop(): Promise<void>
}

/** One period of leadership in a campaign. */
export interface Term {
  readonly lease: LeaseHandle
  /** Aborts the lease's signal, and makes the campaign back off after it has released the lease. */
  readonly markFailed: (cause: unknown) => void
}

/** The iterations that a candidate consumes. Each ends when `signal` aborts or the client closes. */
export interface CampaignSources {
  terms(signal: AbortSignal, predecessor: Promise<void> | undefined): AsyncIterable<Term>
  leaders(signal: AbortSignal): AsyncIterable<Leader | undefined>
}

interface CampaignTask extends BackgroundTask {
  readonly candidate: Candidate
}

/** One call of `onStartedLeading` or `onStoppedLeading`. */
interface CallbackCall {
  readonly client: ClientServices
  readonly name: string
  isRunning: boolean
}

/** The call of a callback from which the running code descends. */
const currentCall = new AsyncLocalStorage<CallbackCall>()

/** Starts a campaign, which replaces the client's previous one in this election. */
export function startCampaign(
  client: ClientServices,
  name: string,
  sources: CampaignSources,
  options: CampaignOptions,
): Candidate {
  return replaceTask(client, {
    kind: 'election',
    name,
    start: (predecessor) => createCampaignTask(client, name, sources, options, predecessor),
  }).candidate
}

function createCampaignTask(
  client: ClientServices,
  name: string,
  sources: CampaignSources,
  { signal, onStartedLeading, onStoppedLeading, onNewLeader, onError }: CampaignOptions,
  predecessor: Promise<void> | undefined,
): CampaignTask {
  const stopController = new AbortController()
  let currentTerm: LeaseHandle | undefined
  const errors: unknown[] = []

  function fail(error: unknown): void {
    // On a closed client, the campaign and its observer get the same error.
    const message = formatError(error)
    if (errors.some((earlier) => formatError(earlier) === message)) return
    errors.push(error)
    campaignFailureChannel.publish(name)
    client.log.warn(
      'CAMPAIGN_FAILED',
      `this process has left the election "${name}" after an error: ${message}`,
      'It will not lead again. To exit or to campaign again, handle the rejection of candidate.done.',
    )
    stopController.abort(error)
  }

  function warnOfError(callbackName: keyof CampaignOptions, error: unknown): void {
    const message = `${callbackName} of the election "${name}" threw: ${formatError(error)}`
    // Many programs call `process.exit` as soon as `close` has resolved.
    if (client.shutdown.isClosed) client.log.warnSync('CAMPAIGN_RETRYING', message)
    else client.log.warn('CAMPAIGN_RETRYING', message, getStackFrames(error))
  }

  /** Reports an error that the campaign survives. */
  function reportError(callbackName: keyof CampaignOptions, thrown: unknown): void {
    warnOfError(callbackName, thrown)
    const callOnError = async (): Promise<unknown> => onError?.(thrown)
    // Not awaited, so that `onError` can neither delay the handover nor deadlock with `stop`.
    callOnError().catch((error: unknown) => warnOfError('onError', error))
  }

  async function invokeCallback(
    term: LeaseHandle,
    callback: () => unknown,
    handleError: (error: unknown) => void = fail,
  ): Promise<void> {
    const call: CallbackCall = { client, name, isRunning: true }
    try {
      await currentCall.run(call, () => runInLockContext(client, term, callback))
    } catch (error) {
      if (isStaleTokenError(error)) {
        // A resource can see the next leader before this process has detected its loss, so ask the
        // server. A renewal that finds the lease lost also aborts the signal.
        if (!term.signal.aborted) await term.heldLock.renew().catch(() => {})
        // A resource that rejects the current leader, as after a restore, needs an operator.
        if (!term.signal.aborted) handleError(error)
      } else if (!isCausedByAbort(error, term.signal)) handleError(error)
    } finally {
      call.isRunning = false
    }
  }

  async function lead({ lease: term, markFailed }: Term): Promise<void> {
    // The term may have ended since the grant, for example during a pause of the process.
    if (term.signal.aborted) return
    currentTerm = term
    await invokeCallback(
      term,
      // Promises in an array may go on, because the term outlasts this callback.
      async () => checkNotLazy(name, await onStartedLeading(term)),
      (error) => {
        markFailed(error)
        leaderFailureChannel.publish({ lockName: name, kind: 'election' })
        reportError('onStartedLeading', error)
      },
    )
    const termSignal = term.signal
    if (!termSignal.aborted) await new Promise<void>((resolve) => onAbort(termSignal, resolve))
    await invokeCallback(term, async () =>
      finishWork(name, await onStoppedLeading?.(termSignal.reason)),
    )
  }

  async function reportLeaders(): Promise<void> {
    for await (const leader of sources.leaders(stopController.signal)) {
      try {
        if (leader) await onNewLeader?.(leader)
      } catch (error) {
        reportError('onNewLeader', error)
      }
    }
  }

  async function campaign(): Promise<void> {
    const forwardAbort = (): void => stopController.abort(signal?.reason)
    const removeAbortListener = signal && onAbort(signal, forwardAbort)
    if (signal?.aborted) forwardAbort()
    // Not awaited, so that a slow `onNewLeader` cannot delay the end of the campaign.
    if (onNewLeader) reportLeaders().catch(fail)
    try {
      for await (const term of sources.terms(stopController.signal, predecessor)) await lead(term)
    } catch (error) {
      fail(error)
    }
    removeAbortListener?.()
    if (errors.length > 0) throw errors[0]
  }

  const done = campaign()
  // `fail` has reported the error, so the application need not handle the rejection.
  const ended = done.catch(() => {})
  const candidate: Candidate = {
    get isLeader() {
      return currentTerm?.signal.aborted === false
    },
    done,
    async stop() {
      // A callback of this campaign, or of one that it replaces, may be waiting for this call.
      const call = currentCall.getStore()
      const isInCallback = call?.isRunning && call.client === client && call.name === name
      stopController.abort()
      if (!isInCallback) await ended
    },
  }
  void ended.then(reportStatus(name, new WeakRef(candidate)))
  return {
    candidate,
    ended,
    get isStopped() {
      return stopController.signal.aborted
    },
    stop: () => stopController.abort(),
  }
}

/**
 * Tells the metrics whether a candidate leads, until the returned function is called.
 *
 * @param candidate - Weak, because a test on simulated time may abandon its client without `close`.
 */
function reportStatus(name: string, candidate: WeakRef<Candidate>): () => void {
  const addStatus = (message: unknown): void => {
    const statuses = message as CampaignStatus[]
    statuses.push({ name, isLeader: candidate.deref()?.isLeader === true })
  }
  campaignStatusChannel.subscribe(addStatus)
  return () => campaignStatusChannel.unsubscribe(addStatus)
}

/** Whether a fencing check threw this error, or its direct cause. */
function isStaleTokenError(thrown: unknown): boolean {
  const { cause } = Object(thrown) as Partial<Error>
  return [thrown, cause].some((error) => getErrorCode(error) === 'STALE_FENCING_TOKEN')
}
