/**
 * OpenTelemetry metrics. Names and units follow its semantic conventions, modelled on
 * `db.client.connection.*`.
 */
import type { Attributes, ObservableCallback } from '@opentelemetry/api'
import { metrics } from '@opentelemetry/api'
import type { Labels, MeasureOptions } from './measures.ts'
import { startRecordingMetrics, createMetricRecorders } from './measures.ts'

export type { MeasureOptions } from './measures.ts'
/**
 * Records OpenTelemetry metrics for every lock in this process: wait time, hold time, held locks,
 * waiters, renewals, losses and leader transitions. For each job, records its last success and
 * its overdue runs.
 *
 * Uses the global meter provider at the time of the call, so register the provider first. A second
 * call replaces the first.
 *
 * @param options - How to group lock names. See {@link MeasureOptions}.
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
export function instrument(options: MeasureOptions = {}): () => void {
  stopPreviousRecording()
  const meter = metrics.getMeter('holdfast')
  const callbackRemovers: (() => void)[] = []
  const meters = createMetricRecorders(({ name, type, ...instrumentOptions }) => {
    if (type === 'histogram') {
      const histogram = meter.createHistogram(name, instrumentOptions)
      return (value, labels) => histogram.record(value, toAttributes(labels))
    }
    if (type === 'timestamp') {
      // An observable gauge is reported at every collection, even days after the last event.
      const gauge = meter.createObservableGauge(name, instrumentOptions)
      const samplesByJob = new Map<Labels['job_name'], readonly [number, Attributes]>()
      const observe: ObservableCallback = (result) => {
        for (const sample of samplesByJob.values()) result.observe(...sample)
      }
      gauge.addCallback(observe)
      callbackRemovers.push(() => gauge.removeCallback(observe))
      return (value, labels) => samplesByJob.set(labels.job_name, [value, toAttributes(labels)])
    }
    const sum =
      type === 'gauge'
        ? meter.createUpDownCounter(name, instrumentOptions)
        : meter.createCounter(name, instrumentOptions)
    return (value, labels) => sum.add(value, toAttributes(labels))
  })
  const stopRecording = startRecordingMetrics(meters, options)
  stopPreviousRecording = () => {
    stopRecording()
    for (const remove of callbackRemovers) remove()
  }
  return stopPreviousRecording
}

/**
 * Stops the recording that the previous `instrument()` call started. Without this, a second call
 * would count every event twice.
 */
let stopPreviousRecording = (): void => {}

function toAttributes({ group, kind, outcome, error, reason, job_name }: Labels): Attributes {
  if (job_name !== undefined) return { 'holdfast.job.name': job_name }
  return {
    'holdfast.lock.group': group,
    'holdfast.lock.kind': kind,
    ...(outcome && { 'holdfast.lock.outcome': outcome }),
    ...(error && { 'error.type': error }),
    ...(reason && { 'holdfast.lock.loss_reason': reason }),
  }
}
