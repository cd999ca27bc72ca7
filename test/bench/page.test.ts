/** The published bench/speed.md, and what other pages show of its results. */

import { readFileSync } from 'node:fs'
import { expect, test } from 'vitest'
import { formatContentionTable } from '../../bench/contention/page.ts'
import type { ContentionResult } from '../../bench/contention/results.ts'
import { formatHeadlines } from '../../bench/headline.ts'
import { formatCell } from '../../bench/lib/page.ts'
import { formatServiceSections, formatSustainedLoads } from '../../bench/service/page.ts'
import { drawRedisPlot, drawServicePlot } from '../../bench/service/plot.ts'
import type { ServiceResult } from '../../bench/service/results.ts'

const page = readFileSync('bench/speed.md', 'utf8')
const results = JSON.parse(
  readFileSync('bench/results/contention.json', 'utf8'),
) as ContentionResult[]
const service = JSON.parse(readFileSync('bench/results/service.json', 'utf8')) as ServiceResult[]

function parseNumber(text: string): number {
  return Number.parseFloat(text.replaceAll(',', ''))
}

test('a ratio is that of the rounded numbers', () => {
  expect(formatCell(104.6, 99.9)).toBe('105 (1.1×)')
})

test("each ratio is the number before it, divided by holdfast's number in that column", () => {
  let holdfastCells: string[] = []
  let checked = 0
  for (const row of page.split('\n').filter((line) => line.startsWith('|'))) {
    const cells = row.split('|').map((cell) => cell.trim())
    if (row.startsWith('| **')) holdfastCells = cells
    for (const [column, cell] of cells.entries()) {
      const ratio = /\((.+)×\)/.exec(cell)?.[1]
      if (ratio === undefined) continue
      const quotient = parseNumber(cell) / parseNumber(holdfastCells[column]!)
      const halfOfLastDigit = 10 ** (Math.floor(Math.log10(quotient)) - 1) / 2
      expect(Math.abs(parseNumber(ratio) - quotient), row).toBeLessThanOrEqual(
        halfOfLastDigit * 1.001,
      )
      checked += 1
    }
  }
  expect(checked).toBeGreaterThan(0)
  expect(checked).toBe(page.split('×').length - 1)
})

test('the tables and the plots show the published results', () => {
  expect(page).toContain(formatContentionTable(results))
  expect(page).toContain(formatServiceSections(service))
  expect(readFileSync('docs/performance.md', 'utf8')).toContain(formatSustainedLoads(service))
  expect(readFileSync('docs/images/service-redis.svg', 'utf8')).toBe(drawRedisPlot(service))
  for (const workload of ['one-name', 'zipf'] as const)
    expect(readFileSync(`docs/images/service-${workload}.svg`, 'utf8')).toBe(
      drawServicePlot(service, workload),
    )
})

test.each(formatHeadlines())(
  '%s has the headline figures of the published results; npm run bench -- pages writes it',
  (path, table) => {
    expect(readFileSync(path, 'utf8')).toContain(table)
  },
)

test('each published result of the contention benchmark has at least three rounds', () => {
  const libraries = results.flatMap(({ holds }) => holds.flatMap((hold) => hold.libraries))
  expect(libraries.filter(({ rounds }) => rounds.length < 3).map(({ name }) => name)).toEqual([])
})
