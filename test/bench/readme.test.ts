/** The README's table shows the published results. */
import { expect, test } from 'vitest'
import type { ContentionResult } from '../../bench/lib/contention-result.ts'
import { getMedians } from '../../bench/lib/contention-result.ts'
import { formatNumber } from '../../bench/lib/page.ts'
import type { Row } from '../../bench/recovery/results.ts'
import { readPage } from '../../tools/docs/pages.ts'

const readme = readPage('README.md').replaceAll('&nbsp;', ' ')
const contention = JSON.parse(readPage('bench/results/contention.json')) as ContentionResult[]
const recovery = JSON.parse(readPage('bench/results/recovery.json')) as Row[]

function formatSpeedRow(
  holdMs: number,
  format: (medians: ReturnType<typeof getMedians>) => string,
): string {
  const formatLock = (server: string, lock: string): string => {
    const { holds } = contention.find(({ group }) => group === server)!
    const { libraries } = holds.find((hold) => hold.holdMs === holdMs)!
    return format(getMedians(libraries.find(({ name }) => name.includes(lock))!.rounds))
  }
  const cells = [
    `Redis: ${formatLock('redis', 'redis:')}<br>Postgres: ${formatLock('postgres', 'postgres:')}`,
    formatLock('postgres', 'pg_advisory_lock'),
    `Redis: ${formatLock('redis', 'syncguard')}<br>Postgres: ${formatLock('postgres', 'syncguard')}`,
    formatLock('redis', 'redis-semaphore'),
    formatLock('redis', 'redlock 5'),
  ]
  return `| ${cells.join(' | ')} |`
}

function formatWait(waitMs: number): string {
  const text = waitMs < 10 ? waitMs.toFixed(1) : formatNumber(Math.round(waitMs))
  const isWholeRound = text === formatNumber(contention[0]!.windowMs)
  return isWholeRound ? `${text}+` : text
}

test('the table has the rates of a busy lock', () => {
  expect(readme).toContain(formatSpeedRow(0, ({ rate }) => formatNumber(rate)))
})

test('the table has the median and the longest waits', () => {
  expect(readme).toContain(
    formatSpeedRow(5, ({ p50Ms, longestMs }) => [p50Ms, longestMs].map(formatWait).join(' / ')),
  )
})

test.each(['drop', 'machine-lost'])('the table has the recovery times after %s', (event) => {
  const { outcomes } = recovery.find((row) => row.backend === 'redis' && row.event === event)!
  const getSeconds = (name: string): number =>
    outcomes.find(({ library }) => library === name)!.stallMs / 1000
  const peers = ['syncguard', 'redis-semaphore', 'redlock'].map(
    (name) => `over ${Math.floor(getSeconds(name))} s`,
  )
  expect(readme).toContain(
    `| under ${Math.ceil(getSeconds('holdfast'))} s | not measured | ${peers.join(' | ')} |`,
  )
})
