/** The published docs/benchmarks.md. */
import { readFileSync } from 'node:fs'
import { expect, test } from 'vitest'
import type { GrowthResult } from '../../bench/growth/results.ts'
import { formatContentionTable } from '../../bench/lib/contention-page.ts'
import type { ContentionResult } from '../../bench/lib/contention-result.ts'
import { formatCell } from '../../bench/lib/page.ts'
import {
  formatServiceSections,
  formatSustained,
  formatSustainedLoads,
} from '../../bench/service/page.ts'
import { drawRedisPlot, drawServicePlot } from '../../bench/service/plot.ts'
import type { ServiceResult } from '../../bench/service/results.ts'
import { readSection } from '../../tools/docs/pages.ts'

const page = readFileSync('docs/benchmarks.md', 'utf8')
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
  expect(readFileSync('docs/capacity.md', 'utf8')).toContain(formatSustainedLoads(service))
  expect(readFileSync('docs/images/service-redis.svg', 'utf8')).toBe(drawRedisPlot(service))
  for (const workload of ['one-name', 'zipf'] as const)
    expect(readFileSync(`docs/images/service-${workload}.svg`, 'utf8')).toBe(
      drawServicePlot(service, workload),
    )
})

test.each([
  ['Calls on one name', 3],
  ['Calls on 1,000 names', 3],
  ['Throughput and wait time under contention', 1],
  ['Uncontended latency and throughput', 1],
])("the README's table has the numbers of '%s', column %i", (title, column) => {
  const rows = readSection('docs/benchmarks.md', title).split('\n')
  const locks = ['**`redis:', 'redlock 5', 'redis-semaphore', '**`postgres:', '`pg_advisory_lock']
  const cells = locks.map((lock) => {
    const row = rows.find((line) => line.startsWith(`| ${lock}`))!
    return row.split(' | ')[column]!.replace(/ \(.*|<br>.*/, '')
  })
  expect(readFileSync('README.md', 'utf8')).toContain(`| ${cells.join(' | ')} |`)
})

test("the README's table has the sustained loads", () => {
  const libraries = service.flatMap(({ sweeps }) => sweeps['one-name'].libraries)
  const cells = ['redis:', 'redlock 5', 'redis-semaphore', 'postgres:', 'pg_advisory_lock'].map(
    (lock) => formatSustained(libraries.find(({ name }) => name.includes(lock))!),
  )
  expect(readFileSync('README.md', 'utf8')).toContain(`| ${cells.join(' | ')} |`)
})

test("the README's table has the goodput at 12 times the capacity", () => {
  const growth = JSON.parse(readFileSync('bench/results/growth.json', 'utf8')) as GrowthResult[]
  const getRate = (server: string, line: string): number => {
    const { capacity, series } = growth.find(({ group }) => group === server)!.goodput!
    const { points } = series.find(({ name }) => name === line)!
    return Math.round((capacity * points.find(({ load }) => load === 12)!.goodputPercent) / 100)
  }
  expect(readFileSync('README.md', 'utf8')).toContain(
    `| ${getRate('redis', '`wait`')} | not measured | ${getRate('redis', 'redis-semaphore')} | ${getRate('postgres', '`wait`')} |`,
  )
})

test('each published result of the contention benchmark has at least three rounds', () => {
  const libraries = results.flatMap(({ holds }) => holds.flatMap((hold) => hold.libraries))
  expect(libraries.filter(({ rounds }) => rounds.length < 3).map(({ name }) => name)).toEqual([])
})
