/**
 * Tells subscribers, traces and the log about one waiting call: its events, its warnings, and the
 * reads that only they need. It sees the call through a read-only view, and its reads are kept apart
 * from those that decide, so it cannot change the outcome of a call.
 */

import type { QueueSnapshot } from '../../contract.ts'
import { getErrorCode } from '../../errors/error-info.ts'
import { isRefusedTry, LockBusyError } from '../../errors/errors.ts'
import type { Log } from '../../log/log.ts'
import { type AsyncContext, captureContext } from '../../runtime/async-context.ts'
import { latest, msBetween, type TimeoutInstant } from '../../runtime/instant.ts'
import type { TimerHandle } from '../../runtime/timer-queue.ts'
import type { Outage } from '../dispatch/outages.ts'
import { emit } from '../lease/events.ts'
import type { AcquireFailure } from '../request/lock-trace.ts'
import type { ResolvedOptions } from '../request/options.ts'
import { readTraceparent } from '../request/owner-metadata.ts'
import { sampleBlockers } from './blocker-sampler.ts'
import type { Caller } from './caller.ts'
import { describeCurrentOutage } from './choose-error.ts'
import type { LookupDeps } from './holder-lookup.ts'
import type { LocalQueue } from './local-queue.ts'
import type { WaiterState } from './waiter-state.ts'

/** Longer than timeouts reuse a look-up, so that traces need no reads of their own beside those. */
const TRACE_LOOKUP_MAX_AGE_MS = 125

/** A waiting call, as far as reports need it. */
export interface ReportedCall {
  readonly options: ResolvedOptions
  readonly caller: Caller
  readonly context: AsyncContext
  readonly state: WaiterState
  readonly queue: Pick<LocalQueue, 'reportLookups' | 'outage'>
  readonly startedAt: TimeoutInstant
  readonly waitedMs: number
  readonly giveUpAt: TimeoutInstant
  readonly fencingToken: number
  readonly ahead: number
}

export interface ReporterDeps extends LookupDeps {
  readonly log: Log
  readonly backend: { readonly kind: string }
  /** Starts the reports of a slow acquisition. The handle is cancelled when the call is done. */
  watchSlowAcquire(reporter: WaitReporter): TimerHandle
}

export class WaitReporter {
  readonly call: ReportedCall

  readonly #deps: ReporterDeps
  #slowAcquireWatch: TimerHandle | undefined
  #blockerSampler: TimerHandle | undefined

  constructor(deps: ReporterDeps, call: ReportedCall) {
    this.#deps = deps
    this.call = call
  }

  /** Call it when the caller first has to wait, for whatever reason. Idempotent. */
  watchSlowAcquire(): void {
    this.#slowAcquireWatch ??= this.#deps.watchSlowAcquire(this)
  }

  stop(): void {
    this.#slowAcquireWatch?.cancel()
    this.#blockerSampler?.cancel()
  }

  /** @param fencingToken - `undefined` if the caller waits in the local queue. */
  recordQueued(fencingToken: bigint | undefined): void {
    const { call } = this
    const { name, kind, trace } = call.options
    if (trace?.traceparent) {
      const lookUp = (): Promise<QueueSnapshot | null> =>
        call.queue.reportLookups.readOrReuse(this.#deps, call.options, TRACE_LOOKUP_MAX_AGE_MS)
      this.#blockerSampler ??= sampleBlockers(call, lookUp, trace, this.#deps.timing.timeouts)
    }
    this.watchSlowAcquire()
    emit('holdfast:queued', call.context, () => ({
      lockName: name,
      kind,
      fencingToken,
      ahead: call.ahead,
    }))
  }

  /** Reports the holder for which the server has refused a try. */
  recordHolder(metadata: string | undefined): void {
    const { options } = this.call
    this.#deps.limitMonitor.checkHolder(options, metadata)
    const traceparent = options.trace && readTraceparent(metadata)
    if (traceparent) options.trace.onBlocked({ lockName: options.name, traceparent })
  }

  /** Reads the holders of a semaphore now and then, to warn if they use another limit. */
  compareLimits(): void {
    const { limitMonitor, timing } = this.#deps
    // A failed read only delays a warning. The waiter's own commands report the outage.
    if (limitMonitor.reserveRead(this.call.options, timing.timeouts.now()))
      this.inspect().catch(() => {})
  }

  recordOutage({ since, cause }: Outage): void {
    const { name, kind } = this.call.options
    this.watchSlowAcquire()
    emit('holdfast:unavailable', this.call.context, () => ({
      lockName: name,
      kind,
      unavailableMs: msBetween(
        latest(since, this.call.startedAt),
        this.#deps.timing.timeouts.now(),
      ),
      message: `"${name}" has to wait: ${describeCurrentOutage(this.#deps.backend.kind, cause)}`,
    }))
  }

  recordRetry(backoffMs: number, cause: unknown): void {
    const operation = `the acquisition of "${this.call.options.queueName}"`
    this.call.context.runInAsyncScope(() => this.#deps.log.retry(operation, backoffMs, cause))
  }

  /** Describes an outage or an overload. Returns `undefined` if the caller waits for a holder. */
  describeServerDelay(): string | undefined {
    const { dispatcher, backend } = this.#deps
    const { state, queue } = this.call
    const outage = queue.outage.current
    if (outage) return describeCurrentOutage(backend.kind, outage.cause)
    if (state.type !== 'sending' || !state.attempt.call.isQueued) return undefined
    return dispatcher.isProgressing(state.attempt.call)
      ? `the request is queued in this process, because the server (${backend.kind}) is still working on earlier ones`
      : describeCurrentOutage(backend.kind, undefined)
  }

  /** Reads the holders now. */
  inspect(): Promise<QueueSnapshot | null> {
    return this.call.queue.reportLookups.read(this.#deps, this.call.options)
  }
}

/** Reports a failed call, unless its caller may retry it. */
export function reportFailure(
  call: Pick<ReportedCall, 'options' | 'caller' | 'waitedMs' | 'context'>,
  error: unknown,
): void {
  if (!call.caller.isTentative) emitAcquireFailed(call.options, call.waitedMs, error, call.context)
}

/** Emits `holdfast:acquire-failed`, by default in the current async context. */
export function emitAcquireFailed(
  { name, kind }: ResolvedOptions,
  waitedMs: number,
  error: unknown,
  context: AsyncContext = captureContext(),
): void {
  emit('holdfast:acquire-failed', context, () => ({
    lockName: name,
    kind,
    waitedMs,
    ...classifyFailure(error),
  }))
}

/** Describes a failed acquisition for events, metrics and traces. */
export function classifyFailure(error: unknown): AcquireFailure {
  // The code of an abort reason is numeric, so use its name.
  const code = getErrorCode(error) ?? (error instanceof Error ? error.name : 'ABORTED')
  if (isRefusedTry(error)) return { code, outcome: 'busy' }
  if (error instanceof LockBusyError)
    return { code, outcome: error.maxWaiters ? 'shed' : 'timeout' }
  return { code, outcome: /^(?:abort|timeout|closed|stopped)/i.test(code) ? 'aborted' : 'error' }
}
