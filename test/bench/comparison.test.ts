/** The table of the Chinese comparison shows the published results. */

import { expect, test } from 'vitest'
import type { ContentionResult } from '../../bench/contention/results.ts'
import { formatFigures } from '../../bench/contention/summary.ts'
import type { Row } from '../../bench/recovery/results.ts'
import { readPage } from '../../tools/docs/pages.ts'

const contention = JSON.parse(readPage('bench/results/contention.json')) as ContentionResult[]
const recovery = JSON.parse(readPage('bench/results/recovery.json')) as Row[]

/** The recovery benchmark reports gaps below this even without an event. */
const RESOLUTION_MS = 500

/** The rows of the table, with each lock's name there and in the two benchmarks. */
const LOCKS = [
  { label: /holdfast.*Redis/, server: 'redis', inContention: 'redis:', inRecovery: 'holdfast' },
  {
    label: /redis-semaphore/,
    server: 'redis',
    inContention: 'redis-semaphore',
    inRecovery: 'redis-semaphore',
  },
  { label: /redlock/, server: 'redis', inContention: 'redlock 5', inRecovery: 'redlock' },
  {
    label: /syncguard.*Redis/,
    server: 'redis',
    inContention: 'syncguard',
    inRecovery: 'syncguard',
  },
  { label: /holdfast.*etcd/, server: 'etcd', inContention: 'etcd:', inRecovery: 'holdfast' },
  { label: /etcd3/, server: 'etcd', inContention: 'etcd3', inRecovery: 'etcd3' },
  {
    label: /holdfast.*Postgres/,
    server: 'postgres',
    inContention: 'postgres:',
    inRecovery: 'holdfast',
  },
  { label: /advisory/, server: 'postgres', inContention: '`pg_advisory_lock`' },
  { label: /syncguard.*Postgres/, server: 'postgres', inContention: 'syncguard' },
]

function formatSpeed(server: string, lock: string): string[] {
  const { rate, medianWait, longestWait } = formatFigures(contention, server, lock)
  return [rate, medianWait, longestWait]
}

function formatStall(server: string, event: string, lock: string | undefined): string {
  if (lock === undefined) return '–'
  const { outcomes } = recovery.find((row) => row.backend === server && row.event === event)!
  // The table claims no advantage that an option of a peer's driver removes.
  const library = event === 'drop' && lock !== 'holdfast' ? `tuned ${lock}` : lock
  const { stallMs, hasRecovered } = outcomes.find((each) => each.library === library)!
  expect(hasRecovered, `${library} recovers from ${event}`).toBe(true)
  return stallMs < RESOLUTION_MS ? 'none' : `${(stallMs / 1000).toFixed(1)} s`
}

test.each(['docs/zh/comparison.md'])('%s has the published figures', (page) => {
  const rows = readPage(page)
    .replaceAll('&nbsp;', ' ')
    .replaceAll('| 无 |', '| none |')
    .split('\n')
    .filter((line) => /^\|.* ms \|/.test(line))
    .map((row) => row.slice(2, -2).split(' | '))
  for (const { label, server, inContention, inRecovery } of LOCKS)
    expect(rows.filter(([name]) => label.test(name!))).toEqual([
      [
        expect.any(String),
        ...formatSpeed(server, inContention),
        formatStall(server, 'waiter-killed', inRecovery),
        formatStall(server, 'drop', inRecovery),
      ],
    ])
  expect(rows.filter(([name]) => !LOCKS.some(({ label }) => label.test(name!)))).toEqual([])
})
