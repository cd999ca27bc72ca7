/** Metrics for OpenTelemetry. The names and units follow its rules, and the shape is that of `db.client.connection.*`. */
import type { Attributes } from '@opentelemetry/api'
import { metrics } from '@opentelemetry/api'
import type { Labels, MeasureOptions } from './measures.ts'
import { measure, metersOf } from './measures.ts'

/**
 * Measure all locks of this process, with the provider that is set when this is called. A second call replaces the first one.
 *
 * @returns a function that stops this
 * @example
 * ```ts
 * import { instrument } from 'holdfast/otel'
 *
 * instrument()
 * ```
 */
export function instrument(options: MeasureOptions = {}): () => void {
  stop()
  const meter = metrics.getMeter('holdfast')
  const meters = metersOf(({ name, shape, ...about }) => {
    if (shape === 'times') {
      const histogram = meter.createHistogram(name, about)
      return (value, labels) => histogram.record(value, attributesOf(labels))
    }
    const sum =
      shape === 'level' ? meter.createUpDownCounter(name, about) : meter.createCounter(name, about)
    return (value, labels) => sum.add(value, attributesOf(labels))
  })
  return (stop = measure(meters, options))
}

/** Ends the last `instrument`. Two at once would count everything twice. */
let stop = (): void => {}

function attributesOf({ group, kind, outcome, error, reason }: Labels): Attributes {
  return {
    'holdfast.lock.group': group,
    'holdfast.lock.kind': kind,
    ...(outcome && { 'holdfast.lock.outcome': outcome }),
    ...(error && { 'error.type': error }),
    ...(reason && { 'holdfast.lock.loss_reason': reason }),
  }
}
