/** The growth benchmark, and its published results. */

import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { expect, onTestFinished, test } from 'vitest'
import { PARTS } from '../../bench/growth/dimensions.ts'
import {
  formatGrowthSection,
  formatGrowthSummary,
  formatGrowthTable,
} from '../../bench/growth/page.ts'
import { drawGrowthPlot } from '../../bench/growth/plot.ts'
import {
  type GoodputFigures,
  type GoodputPoint,
  type GrowthResult,
  summarizeGoodput,
} from '../../bench/growth/results.ts'
import { planRuns } from '../../bench/growth/scenarios.ts'
import { offerCalls } from '../../bench/growth/workload.ts'
import { holdfast } from '../../bench/lib/contestants/holdfast.ts'
import { mergeResults } from '../../bench/lib/page.ts'
import { hostNow } from '../harness/clocks/host-clock.ts'

const published = JSON.parse(readFileSync('bench/results/growth.json', 'utf8')) as GrowthResult[]

test.each(PARTS)('the table and the plot of %s show the results of five servers', (part) => {
  expect(published.filter((result) => result[part])).toHaveLength(5)
  expect(readFileSync('bench/growth/README.md', 'utf8')).toContain(
    formatGrowthSection(published, part),
  )
  expect(readFileSync(`docs/images/growth-${part}.svg`, 'utf8')).toBe(
    drawGrowthPlot(published, part),
  )
})

test('the summary shows the published results', () => {
  expect(readFileSync('docs/performance.md', 'utf8')).toContain(formatGrowthSummary(published))
})

test('the published goodput has every point that the benchmark measures', () => {
  for (const { group, goodput } of published)
    expect(goodput?.points, group).toMatchObject(
      planRuns(group).map((run) => ({ ...run, variant: run.variant.name })),
    )
})

const WINDOW = { startAt: 1000, ms: 2000 }

function createReplica(endsAt: readonly number[]) {
  const served = endsAt.map((endedAt) => ({
    name: 'a',
    calledAt: endedAt - 70,
    grantedAt: endedAt - 20,
    endedAt,
  }))
  return { served, errors: [], hung: 0 }
}

test('goodput and shares leave out the calls that end before or after the window', () => {
  const replicas = [createReplica([999, 1000, 3000]), createReplica([1500, 2000, 2999])]
  expect(summarizeGoodput(replicas, WINDOW, 8)).toEqual({
    goodputPercent: 25,
    smallestSharePercent: 50,
    waitMs: 50,
    failed: 0,
    hung: 0,
  })
})

test('a lock that has collapsed has no share and no wait', () => {
  const replica = { ...createReplica([999]), errors: ['unavailable'], hung: 3 }
  expect(summarizeGoodput([replica, replica], WINDOW, 8)).toEqual({
    goodputPercent: 0,
    smallestSharePercent: 0,
    failed: 2,
    hung: 6,
  })
})

test('a replica reports at the cut-off, and a call within its deadline has not hung', async () => {
  const client = { locker: () => ({ acquire: () => new Promise(() => {}), release() {} }) }
  const offer = { name: 'a', options: {}, callsAt: [0], cutOffAt: hostNow() + 20 }
  expect(await offerCalls(client, offer)).toEqual({ served: [], errors: [], hung: 0 })
})

test.each([
  [{ waitMs: 1 }, 0],
  [{ abortAfterMs: 1 }, 0],
  [{ waitMs: 1, maxWaiters: 1 }, 0],
  [{ waitMs: -1 }, 2],
])(
  'giving up is no failure: two calls with %o on a held lock count as %i',
  async (options, failed) => {
    const client = await holdfast(() => 'memory:')({ directory: '', ports: [] })
    onTestFinished(async () => void (await client.close()))
    await client.locker('a').acquire()
    const offer = { name: 'a', options, callsAt: [0, 0], cutOffAt: hostNow() + 60_000 }
    const { served, errors } = await offerCalls(client, offer)
    expect(served).toEqual([])
    expect(errors).toHaveLength(failed)
  },
)

test('a goodput cell shows each load, the worst share and wait, and what went wrong', () => {
  const run = { variant: 'defaults', layout: '30 replicas', givesUpBy: 'signal' } as const
  const figures: GoodputFigures = {
    goodputPercent: 97,
    smallestSharePercent: 60,
    waitMs: 1200,
    failed: 0,
    hung: 0,
  }
  const worse = { goodputPercent: 40, smallestSharePercent: 80, waitMs: 1900, failed: 2, hung: 5 }
  const points: GoodputPoint[] = [
    { ...run, load: 2, figures },
    { ...run, load: 6, figures: worse },
    { ...run, load: 12 },
  ]
  const goodput = { machine: '', capacity: 20, points }
  expect(formatGrowthTable([{ group: 'mysql', goodput }], 'goodput')).toContain(
    '| – | 97% / 40% / **no result**<br>share 60%, 1.90 s<br>**2 failed**<br>**5 hung** |',
  )
})

test('a table shows failures, and the sizes that were not reached', () => {
  const points = [{ load: 10, cpuPercent: 5, callsPerSecond: 40, failed: 2 }]
  const permits = { machine: '', series: [{ name: 'etcd:', points }] }
  expect(formatGrowthTable([{ group: 'etcd', permits }], 'permits')).toContain(
    '| 5%, 40/s<br>**2 failed** | not reached | not reached |',
  )
})

test('a measurement of one part keeps the other parts and servers', () => {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-growth-'))
  onTestFinished(() => rmSync(directory, { recursive: true }))
  const file = pathToFileURL(join(directory, 'growth.json'))
  writeFileSync(file, JSON.stringify(published))
  const held = { machine: 'another', series: [] }
  expect(mergeResults(file, [{ group: 'redis', held }])).toEqual([
    { ...published[0], held },
    ...published.slice(1),
  ])
})
