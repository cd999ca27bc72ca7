/**
 * Prometheus metrics. Requires the package `prom-client`.
 *
 * @module holdfast/prometheus
 */

import { Counter, Gauge, Histogram, register as globalRegistry, type Registry } from 'prom-client'
import { checkOptionsObject } from '../validation/validate.ts'
import {
  createMetricRecorders,
  type MeasureOptions,
  type MetricDefinition,
  startRecordingMetrics,
} from './measures.ts'

export type { MeasureOptions } from './measures.ts'

/** Options for {@link instrument}. */
export interface PrometheusOptions extends MeasureOptions {
  /**
   * The registry to which the metrics are added.
   *
   * @defaultValue The global registry of `prom-client`.
   */
  readonly register?: Registry | undefined
}

/** Histogram buckets in seconds, from an uncontended lock to a long wait. */
const BUCKETS = [0.001, 0.005, 0.025, 0.1, 0.5, 1, 5, 15, 60, 300, 1800]
/** Every metric declares all labels; `prom-client` omits those that a sample does not set. */
const LABELS = [
  'group',
  'kind',
  'outcome',
  'error',
  'reason',
  'job_name',
  'status',
  'election',
] as const

/**
 * Records Prometheus metrics for every lock in this process: wait time, hold time, held locks,
 * the oldest hold, waiters, renewals, losses, and the status, transitions and failures of leaders.
 * For each job, records its last success, its pause, and its running and failed attempts.
 *
 * A second call with the same registry replaces the first.
 *
 * @param options - See {@link PrometheusOptions}.
 * @returns A function that stops recording and removes the metrics from the registry.
 * @throws `TypeError` if an option is unknown or invalid.
 *
 * @example
 * ```ts
 * import { instrument } from 'holdfast/prometheus'
 * import { register } from 'prom-client'
 *
 * instrument({ register })
 * console.log(await register.metrics())
 * ```
 */
export function instrument(options: PrometheusOptions = {}): () => void {
  checkOptionsObject(options)
  const { register = globalRegistry, ...others } = options
  stopByRegistry.get(register)?.()
  const names: string[] = []
  const prepareMetric = (metric: MetricDefinition) => {
    const name = formatName(metric)
    names.push(name)
    // Remove any metric with this name, because registering a name twice throws. One is left over
    // after a hot reload of this module.
    register.removeSingleMetric(name)
    return { name, help: metric.description, labelNames: LABELS, registers: [register] }
  }
  const meters = createMetricRecorders({
    createObservable(metric, collect) {
      const gauge: Gauge = new Gauge({
        ...prepareMetric(metric),
        collect() {
          gauge.reset()
          for (const [value, labels] of collect().values()) gauge.set({ ...labels }, value)
        },
      })
    },
    createRecorder(metric) {
      const common = prepareMetric(metric)
      if (metric.type === 'histogram') {
        const histogram = new Histogram({ ...common, buckets: BUCKETS })
        return (value, labels) => histogram.observe({ ...labels }, value)
      }
      const sum = metric.type === 'gauge' ? new Gauge(common) : new Counter(common)
      return (value, labels) => sum.inc({ ...labels }, value)
    },
  })
  const end = startRecordingMetrics(meters, others)
  const stop = (): void => {
    end()
    for (const name of names) register.removeSingleMetric(name)
  }
  stopByRegistry.set(register, stop)
  return stop
}

function formatName({ name, type, unit }: MetricDefinition): string {
  const base = name.replaceAll('.', '_')
  if (type === 'counter') return `${base}_total`
  return unit === 's' ? `${base}_seconds` : base
}

/**
 * For each registry, the function that stops its recording. A second `instrument()` call with the
 * same registry runs it first, so that events are not counted twice.
 */
const stopByRegistry = new WeakMap<Registry, () => void>()
