import { readFileSync } from 'node:fs'
import { Registry } from 'prom-client'
import { expect, test } from 'vitest'
import { instrument } from '../../src/telemetry/prometheus.ts'

interface Panel {
  readonly title: string
  readonly targets: readonly { readonly expr: string }[]
}

test('the dashboard for Grafana and the alerts use only metrics and labels that exist', async () => {
  const register = new Registry()
  instrument({ register })()
  instrument({ register })
  const labelsByMetric = new Map(
    (await register.getMetricsAsJSON()).map(({ name }) => [
      name,
      (register.getSingleMetric(name) as unknown as { labelNames: string[] }).labelNames,
    ]),
  )
  const { panels } = JSON.parse(readFileSync('examples/monitoring/grafana.json', 'utf8')) as {
    panels: readonly Panel[]
  }
  const expressions = [
    ...panels.flatMap(({ targets }) => targets.map(({ expr }) => expr)),
    ...[...readFileSync('examples/monitoring/alerts.yml', 'utf8').matchAll(/expr: (.*)/g)].map(
      ([, expr]) => expr!,
    ),
  ]
  expect(expressions.length).toBeGreaterThan(8)
  const used = expressions.flatMap((expr) =>
    [...expr.matchAll(/holdfast_\w+/g)].map(([name]) => name),
  )
  expect(
    used
      .map((name) =>
        name.replace(/_(bucket|count|sum)$/, (suffix) => (labelsByMetric.has(name) ? suffix : '')),
      )
      .filter((name) => !labelsByMetric.has(name)),
  ).toEqual([])
  const labels = new Set([...labelsByMetric.values()].flat())
  const usedLabels = expressions.flatMap((expr) =>
    [...expr.matchAll(/by \(([\w, ]+)\)/g)].flatMap(([, names]) => names!.split(', ')),
  )
  expect(usedLabels.filter((label) => label !== 'le' && !labels.has(label))).toEqual([])
})
