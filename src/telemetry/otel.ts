/**
 * OpenTelemetry metrics and spans. Requires the package `@opentelemetry/api`. Names and units
 * follow its semantic conventions, modeled on `db.client.connection.*`.
 *
 * @module holdfast/otel
 */

import {
  type Attributes,
  type Context,
  context,
  createContextKey,
  createNoopMeter,
  isSpanContextValid,
  metrics,
  type ObservableCallback,
  type Span,
  type SpanContext,
  SpanStatusCode,
  trace,
  type Tracer,
} from '@opentelemetry/api'
import {
  type AcquireFailure,
  type Blocker,
  type LockTrace,
  traceChannel,
  type TracedCall,
} from '../core/request/lock-trace.ts'
import { Log } from '../log/log.ts'
import {
  suppressorChannel,
  type SuppressorRequest,
  type TraceSuppressor,
} from '../runtime/async-context.ts'
import { realRuntime } from '../runtime/runtime.ts'
import { checkOptionalBoolean, checkOptionNames } from '../validation/validate.ts'
import {
  createMetricRecorders,
  type Labels,
  type MeasureOptions,
  type Samples,
  startRecordingMetrics,
} from './measures.ts'
import { subscribe } from './subscribe.ts'

export type { MeasureOptions } from './measures.ts'

/** Options for `instrument()` in `holdfast/otel`. */
export interface InstrumentOptions extends MeasureOptions {
  /**
   * Whether to create spans. With `false`, only metrics are recorded.
   *
   * @defaultValue `true`
   */
  readonly spans?: boolean | undefined
}

/**
 * Records OpenTelemetry metrics for every lock in this process: wait time, hold time, held locks,
 * waiters, renewals, losses, and the status, transitions and failures of leaders. For each job,
 * records its last success, its pause, and its running and failed attempts.
 *
 * Also creates the spans `holdfast.wait` and `holdfast.hold` for each acquisition. A wait span
 * links to the traces of the holders that blocked it, in any process.
 *
 * From then on, an instrumented driver records no spans for holdfast's own commands, such as polls
 * and renewals, even with `spans: false`. The application's callbacks are traced as before.
 *
 * Uses the global meter provider at the time of the call, so register the provider first. A later
 * one causes the warning `HOLDFAST_INSTRUMENTED_TOO_EARLY`. Tracing works in either order. A second
 * call replaces the first.
 *
 * @param options - See {@link InstrumentOptions}.
 * @returns A function that stops recording.
 * @throws `TypeError` if an option is unknown or invalid.
 *
 * @example
 * ```ts
 * import { instrument } from 'holdfast/otel'
 *
 * const stop = instrument({ group: (name) => (name.startsWith('order:') ? 'order' : 'other') })
 * stop()
 * ```
 */
export function instrument(options: InstrumentOptions = {}): () => void {
  checkOptionNames(options, new Set(['group', 'locks', 'spans']))
  const { spans = true, ...measureOptions } = options
  checkOptionalBoolean(spans, 'spans')
  stopPreviousRecording()
  const meter = metrics.getMeter('holdfast')
  const cleanups: (() => void)[] = []
  const meters = createMetricRecorders({
    createObservable({ name, unit, description }, collect) {
      const gauge = meter.createObservableGauge(name, { unit, description })
      let previous: Samples = new Map()
      const observe: ObservableCallback = (result) => {
        const current = collect()
        // With cumulative temporality, the SDK repeats the last value of an ended series forever.
        for (const [key, [, labels]] of previous)
          if (!current.has(key)) result.observe(0, toAttributes(labels))
        for (const [value, labels] of current.values()) result.observe(value, toAttributes(labels))
        previous = current
      }
      gauge.addCallback(observe)
      cleanups.push(() => gauge.removeCallback(observe))
    },
    createRecorder({ name, type, ...instrumentOptions }) {
      if (type === 'histogram') {
        const histogram = meter.createHistogram(name, instrumentOptions)
        return (value, labels) => histogram.record(value, toAttributes(labels))
      }
      const sum =
        type === 'gauge'
          ? meter.createUpDownCounter(name, instrumentOptions)
          : meter.createCounter(name, instrumentOptions)
      return (value, labels) => sum.add(value, toAttributes(labels))
    },
  })
  cleanups.push(startRecordingMetrics(meters, measureOptions))
  if (spans) cleanups.push(startRecordingSpans())
  cleanups.push(suppressBackgroundTraces())
  if (meter === createNoopMeter()) cleanups.push(warnOfLateMeterProvider())
  stopPreviousRecording = () => {
    for (const cleanUp of cleanups) cleanUp()
  }
  return stopPreviousRecording
}

/**
 * Stops the recording that the previous `instrument()` call started. Without this, a second call
 * would count every event twice.
 */
let stopPreviousRecording = (): void => {}

const ATTRIBUTE_BY_LABEL: Readonly<Record<keyof Labels, string>> = {
  group: 'holdfast.lock.group',
  kind: 'holdfast.lock.kind',
  outcome: 'holdfast.lock.outcome',
  error: 'error.type',
  reason: 'holdfast.lock.loss_reason',
  election: 'holdfast.election.name',
  job_name: 'holdfast.job.name',
  status: 'holdfast.job.status',
}

function toAttributes(labels: Labels): Attributes {
  const attributes: Attributes = {}
  for (const label of Object.keys(labels) as (keyof Labels)[])
    attributes[ATTRIBUTE_BY_LABEL[label]] = labels[label]
  return attributes
}

/**
 * Warns once if a meter provider appears later. A missing one is no reason to warn, because many
 * applications only export traces.
 *
 * @returns A function that stops watching.
 */
function warnOfLateMeterProvider(): () => void {
  const initialProvider = metrics.getMeterProvider()
  const unsubscribe = subscribe('holdfast:acquire', () => {
    if (metrics.getMeterProvider() === initialProvider) return
    unsubscribe()
    const message =
      'instrument() from holdfast/otel ran before the meter provider was registered, so it records no metrics. Call it after the OpenTelemetry SDK has started.'
    new Log(realRuntime).warn('INSTRUMENTED_TOO_EARLY', message)
  })
  return unsubscribe
}

// Background work

/**
 * The key that `suppressTracing` of `@opentelemetry/core` sets. The API has no such function. With
 * an SDK that ignores the key, holdfast's commands are traced as they are without `instrument()`.
 */
const SUPPRESS_TRACING_KEY = createContextKey('OpenTelemetry SDK Context Key SUPPRESS_TRACING')
/** Tells holdfast's suppression from the application's, which must stay in effect. */
const BACKGROUND_KEY = createContextKey('holdfast background work')

/** Enters the context anew for each call, because the SDK may start after `instrument()`. */
const suppressor: TraceSuppressor = {
  suppress: (fn) => context.with(setSuppressed(true), fn),
  restore: (fn) =>
    context.active().getValue(BACKGROUND_KEY) ? context.with(setSuppressed(false), fn) : fn(),
}

function setSuppressed(isSuppressed: boolean): Context {
  return context
    .active()
    .setValue(SUPPRESS_TRACING_KEY, isSuppressed)
    .setValue(BACKGROUND_KEY, isSuppressed)
}

/** Keeps holdfast's commands out of all traces, until the returned function is called. */
function suppressBackgroundTraces(): () => void {
  // Each call has its own subscriber, so that the stop function of an earlier one cannot remove it.
  const provideSuppressor = (message: unknown): void => {
    const request = message as SuppressorRequest
    request.suppressor = suppressor
  }
  suppressorChannel.subscribe(provideSuppressor)
  return () => suppressorChannel.unsubscribe(provideSuppressor)
}

// Spans

/** Bounds the size of a multi-lock's attributes. */
const MAX_LISTED_NAMES = 32
/** Version 00 of https://www.w3.org/TR/trace-context/#traceparent-header. */
const TRACEPARENT_PATTERN = /^00-([\da-f]{32})-([\da-f]{16})-([\da-f]{2})$/

/**
 * Creates spans for each acquisition that starts from now on.
 *
 * @returns A function that stops it. Calls that have already started still end their spans.
 */
function startRecordingSpans(): () => void {
  const startTrace = (message: unknown): void => {
    const call = message as TracedCall
    // Another copy of this package may have traced the call already.
    try {
      // A tracer from before the SDK's start stays inactive if the SDK has its own copy of the API.
      call.trace ??= new LockSpans(trace.getTracer('holdfast'), call)
    } catch (error) {
      call.startError = error
    }
  }
  traceChannel.subscribe(startTrace)
  return () => traceChannel.unsubscribe(startTrace)
}

/**
 * The spans of one call. Blocked callers link to its wait span, because the metadata of a request
 * is written before the hold span exists. That span is also exported if the holder hangs or crashes.
 */
class LockSpans implements LockTrace {
  readonly traceparent: string | undefined
  readonly #tracer: Tracer
  readonly #isDetached: boolean
  readonly #attributes: Attributes
  readonly #waitSpan: Span
  readonly #holdParent: Context
  readonly #linkedTraceparents = new Set<string>()
  #holdSpan: Span | undefined

  constructor(tracer: Tracer, { lockNames, kind, mode, isDetached }: TracedCall) {
    const parent = context.active()
    this.#tracer = tracer
    this.#isDetached = isDetached
    this.#attributes = {
      'holdfast.lock.name': lockNames[0],
      'holdfast.lock.kind': kind,
      'holdfast.lock.mode': mode,
      ...(isDetached && { 'holdfast.lock.detached': true }),
      ...(lockNames.length > 1 && {
        'holdfast.lock.names': lockNames.slice(0, MAX_LISTED_NAMES),
        'holdfast.lock.name_count': lockNames.length,
      }),
    }
    this.#waitSpan = tracer.startSpan('holdfast.wait', { attributes: this.#attributes }, parent)
    // Without an active span, siblings would be two traces, and a link would miss the hold span.
    const parentSpan = trace.getSpanContext(parent)
    const hasParent = parentSpan !== undefined && isSpanContextValid(parentSpan)
    this.#holdParent = hasParent ? parent : trace.setSpan(parent, this.#waitSpan)
    this.traceparent = this.#waitSpan.isRecording()
      ? formatTraceparent(this.#waitSpan.spanContext())
      : undefined
  }

  onBlocked({ lockName, traceparent, fencingToken }: Blocker): void {
    if (traceparent === this.traceparent || this.#linkedTraceparents.has(traceparent)) return
    const holder = parseTraceparent(traceparent)
    if (!holder) return
    this.#linkedTraceparents.add(traceparent)
    const attributes = {
      'holdfast.lock.name': lockName,
      ...(fencingToken !== undefined && { 'holdfast.lock.fencing_token': String(fencingToken) }),
    }
    // An SDK for a version of `@opentelemetry/api` before 1.9 cannot add links to a started span.
    this.#waitSpan.addLink?.({ context: holder, attributes })
  }

  onFailed({ code, outcome }: AcquireFailure): void {
    this.#waitSpan.setAttribute('holdfast.lock.outcome', outcome)
    // A busy try and a cancellation are expected results.
    if (['shed', 'timeout', 'error'].includes(outcome)) markFailed(this.#waitSpan, code)
    this.#waitSpan.end()
  }

  onGranted(fencingTokens: readonly bigint[], hasWaited: boolean): void {
    // Strings, because an attribute cannot be a bigint.
    const tokens = fencingTokens.slice(0, MAX_LISTED_NAMES).map(String)
    const grant = {
      'holdfast.lock.fencing_token': tokens[0],
      ...(tokens.length > 1 && { 'holdfast.lock.fencing_tokens': tokens }),
    }
    this.#waitSpan.setAttributes({
      ...grant,
      'holdfast.lock.outcome': 'acquired',
      'holdfast.lock.waited': hasWaited,
    })
    this.#waitSpan.end()
    // This process does not learn when a detached lease ends.
    if (this.#isDetached) return
    const attributes = { ...this.#attributes, ...grant }
    this.#holdSpan = this.#tracer.startSpan('holdfast.hold', { attributes }, this.#holdParent)
  }

  onEnded(outcome: string, lossReason?: string): void {
    const span = this.#holdSpan
    if (!span) return
    span.setAttribute('holdfast.lock.outcome', outcome)
    if (lossReason !== undefined) {
      span.setAttribute('holdfast.lock.loss_reason', lossReason)
      markFailed(span, 'LEASE_LOST')
    }
    span.end()
  }

  runCriticalSection<T>(fn: () => T): T {
    return this.#holdSpan ? context.with(trace.setSpan(context.active(), this.#holdSpan), fn) : fn()
  }
}

function markFailed(span: Span, code: string): void {
  span.setAttribute('error.type', code)
  span.setStatus({ code: SpanStatusCode.ERROR, message: code })
}

function formatTraceparent({ traceId, spanId, traceFlags }: SpanContext): string {
  return `00-${traceId}-${spanId}-${traceFlags.toString(16).padStart(2, '0')}`
}

/** Returns `undefined` unless `traceparent` is well-formed and its IDs are valid. */
function parseTraceparent(traceparent: string): SpanContext | undefined {
  const [, traceId = '', spanId = '', flags = ''] = TRACEPARENT_PATTERN.exec(traceparent) ?? []
  const parsed = { traceId, spanId, traceFlags: Number.parseInt(flags, 16), isRemote: true }
  return isSpanContextValid(parsed) ? parsed : undefined
}
