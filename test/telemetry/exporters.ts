/** Reads the same metric through both exporters, as their monitoring systems would. */

import { metrics } from '@opentelemetry/api'
import { MeterProvider, MetricReader } from '@opentelemetry/sdk-metrics'
import { Registry } from 'prom-client'
import { onTestFinished } from 'vitest'
import type { MeasureOptions } from '../../src/telemetry/measures.ts'
import { instrument as otel } from '../../src/telemetry/otel.ts'
import { instrument as prometheus } from '../../src/telemetry/prometheus.ts'

export interface Exporter {
  /** Calls `instrument()`, which is stopped at the end of the test at the latest. */
  readonly instrument: (options?: MeasureOptions) => () => void
  /** Collects all metrics, and returns the values of one, by the values of their labels. */
  readonly read: (name: string) => Promise<Record<string, unknown>>
}

/** Has the default temporality, which is cumulative. */
class ManualReader extends MetricReader {
  protected override async onForceFlush(): Promise<void> {}
  protected override async onShutdown(): Promise<void> {}
}

function stopAfterTest(stop: () => void): () => void {
  onTestFinished(stop)
  return stop
}

export function createPrometheusExporter(): Exporter {
  const register = new Registry()
  return {
    instrument: (options) => stopAfterTest(prometheus({ ...options, register })),
    async read(name) {
      const pattern = new RegExp(`^holdfast_${name.replaceAll('.', '_')}(_total|_seconds)?$`)
      const metric = (await register.getMetricsAsJSON()).find((each) => pattern.test(each.name))
      return Object.fromEntries(
        (metric?.values ?? []).map(({ labels, value }) => [Object.values(labels).join(' '), value]),
      )
    },
  }
}

function createOtelExporter(): Exporter {
  const reader = new ManualReader()
  metrics.setGlobalMeterProvider(new MeterProvider({ readers: [reader] }))
  onTestFinished(() => metrics.disable())
  return {
    instrument: (options) => stopAfterTest(otel(options)),
    async read(name) {
      const metric = (await reader.collect()).resourceMetrics.scopeMetrics
        .flatMap((scope) => scope.metrics)
        .find(({ descriptor }) => descriptor.name === `holdfast.${name}`)
      return Object.fromEntries(
        (metric?.dataPoints ?? []).map(({ attributes, value }) => [
          Object.values(attributes).join(' '),
          value,
        ]),
      )
    },
  }
}

export const EXPORTERS = [
  ['Prometheus', createPrometheusExporter],
  ['OpenTelemetry', createOtelExporter],
] as const

/** Omits the series that are 0, as which OpenTelemetry keeps those that have ended. */
export function omitZeros(values: Record<string, unknown>): Record<string, unknown> {
  return Object.fromEntries(Object.entries(values).filter(([, value]) => value !== 0))
}
