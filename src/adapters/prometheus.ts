/** Metrics for Prometheus, through `prom-client`. */
import type { Registry } from 'prom-client'
import { Counter, Gauge, Histogram, register as usual } from 'prom-client'
import { checkObject } from '../util/validate.ts'
import type { MeasureOptions } from './measures.ts'
import { measure, metersOf } from './measures.ts'

interface PrometheusOptions extends MeasureOptions {
  /** Default: the registry of `prom-client`. */
  readonly register?: Registry
}

/** From an uncontended lock to a long wait. */
const BUCKETS = [0.001, 0.005, 0.025, 0.1, 0.5, 1, 5, 15, 60, 300, 1800]
/** A metric shows only those that it has. */
const LABELS = ['group', 'kind', 'outcome', 'error', 'reason'] as const
const SUFFIXES = { times: '_seconds', level: '', count: '_total' } as const

/**
 * Measure all locks of this process. A second call replaces the first one.
 *
 * @returns a function that stops this
 * @example
 * ```ts
 * import { instrument } from 'holdfast/prometheus'
 *
 * instrument()
 * ```
 */
export function instrument(options: PrometheusOptions = {}): () => void {
  checkObject(options)
  const { register = usual, ...others } = options
  stops.get(register)?.()
  const names: string[] = []
  const meters = metersOf(({ name: dotted, shape, description: help }) => {
    const name = dotted.replaceAll('.', '_') + SUFFIXES[shape]
    const common = { name, help, labelNames: LABELS, registers: [register] }
    names.push(name)
    // A development server may have loaded this module again.
    register.removeSingleMetric(name)
    if (shape === 'times') {
      const histogram = new Histogram({ ...common, buckets: BUCKETS })
      return (value, labels) => histogram.observe({ ...labels }, value)
    }
    const sum = shape === 'level' ? new Gauge(common) : new Counter(common)
    return (value, labels) => sum.inc({ ...labels }, value)
  })
  const end = measure(meters, others)
  const stop = (): void => {
    end()
    for (const name of names) register.removeSingleMetric(name)
  }
  stops.set(register, stop)
  return stop
}

/** Ends the last `instrument` for a registry. Two at once would count everything twice. */
const stops = new WeakMap<Registry, () => void>()
