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
import type { GrowthResult } from '../../bench/growth/results.ts'
import { summarizeGoodput } from '../../bench/growth/results.ts'
import { offerCalls } from '../../bench/growth/workload.ts'
import { holdfast } from '../../bench/lib/holdfast.ts'
import { mergeResults } from '../../bench/lib/page.ts'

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
  expect(readFileSync('docs/capacity.md', 'utf8')).toContain(formatGrowthSummary(published))
})

test('goodput leaves out the calls that end before or after the window', () => {
  const served = [999, 1000, 2999, 3000].map((endedAt) => ({
    name: 'a',
    calledAt: endedAt - 70,
    grantedAt: endedAt - 20,
    endedAt,
  }))
  expect(summarizeGoodput({ served, errors: [] }, { startAt: 1000, ms: 2000 }, 4)).toEqual({
    goodputPercent: 25,
    waitMs: 50,
    failed: 0,
  })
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
    const { served, errors } = await offerCalls(client, { name: 'a', options, callsAt: [0, 0] })
    expect(served).toEqual([])
    expect(errors).toHaveLength(failed)
  },
)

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
