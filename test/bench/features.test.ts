/** The tables of the benchmark of features, and its published results. */

import { expect, test } from 'vitest'
import { formatFeatureRows, formatFeaturesSections } from '../../bench/features/page.ts'
import type { FeaturesResult } from '../../bench/features/results.ts'
import { readPage } from '../../tools/docs/pages.ts'
import { getSizes } from '../harness/costs/feature.ts'
import { FEATURES, listFeatures } from '../harness/costs/features.ts'
import { getLeastCosts } from '../harness/costs/sample-costs.ts'
import { SERVER_KINDS } from '../harness/costs/servers.ts'

test('each cost is the least of its samples, and one that nobody measured is absent', () => {
  const samples = [{ roundTrips: 5, requests: 7 }, { roundTrips: 4, requests: 9 }, { requests: 8 }]
  expect(getLeastCosts(samples)).toStrictEqual({ roundTrips: 4, requests: 7 })
})

test('a cell has a value for each size, unless they are the same', () => {
  const rows = formatFeatureRows({
    feature: 'multi-lock',
    sizes: [3, 30],
    contestants: [
      {
        name: 'holdfast',
        costs: [
          { roundTrips: 3, requests: 6, cpuMs: 0.456 },
          { roundTrips: 3, requests: 1089, cpuMs: 123 },
        ],
      },
      { name: 'release', costs: [{ requests: 2 }, { requests: 2 }] },
    ],
  })
  expect(rows).toEqual([
    '| **multi-lock**: `run` on N free names | 3 / 30 | 2 | 3 | 6 / 1,089 | 0.46 / 120 |',
    '| at `106a8da6` |  |  | – | 2 | – |',
  ])
})

const published = JSON.parse(readPage('bench/results/features.json')) as FeaturesResult[]

test('the tables show the published results', () => {
  expect(readPage('bench/features/README.md')).toContain(formatFeaturesSections(published))
})

test.each(SERVER_KINDS)('the published run on %s has each feature at each size', (server) => {
  expect(published.find(({ group }) => group === server)?.features).toMatchObject(
    listFeatures(server).map((feature) => ({ feature, sizes: getSizes(FEATURES[feature]) })),
  )
})
