/** The comparison's table and its translation show the published results. */

import { expect, test } from 'vitest'
import type { ContentionResult } from '../../bench/contention/results.ts'
import { formatFigures } from '../../bench/contention/summary.ts'
import type { Row } from '../../bench/recovery/results.ts'
import { readPage } from '../../tools/docs/pages.ts'

const contention = JSON.parse(readPage('bench/results/contention.json')) as ContentionResult[]
const recovery = JSON.parse(readPage('bench/results/recovery.json')) as Row[]

/** The recovery benchmark reports gaps below this even without an event. */
const RESOLUTION_MS = 500

/** The rows of the table, with each lock's name in the two benchmarks. */
const LOCKS = [
  { server: 'redis', inContention: 'redis:', inRecovery: 'holdfast' },
  { server: 'redis', inContention: 'redis-semaphore', inRecovery: 'redis-semaphore' },
  { server: 'redis', inContention: 'redlock 5', inRecovery: 'redlock' },
  { server: 'redis', inContention: 'syncguard', inRecovery: 'syncguard' },
  { server: 'etcd', inContention: 'etcd:', inRecovery: 'holdfast' },
  { server: 'etcd', inContention: 'etcd3', inRecovery: 'etcd3' },
  { server: 'postgres', inContention: 'postgres:', inRecovery: 'holdfast' },
  { server: 'postgres', inContention: '`pg_advisory_lock`' },
  { server: 'postgres', inContention: 'syncguard' },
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

test.each(['docs/comparison.md', 'docs/zh/comparison.md'])(
  '%s has the published figures',
  (page) => {
    const lines = readPage(page)
      .replaceAll('&nbsp;', ' ')
      .replaceAll('| 无 |', '| none |')
      .split('\n')
    const rows = lines.filter((line) => /^\|.* ms \|/.test(line))
    expect(rows.map((row) => row.slice(2, -2).split(' | ').slice(1))).toEqual(
      LOCKS.map(({ server, inContention, inRecovery }) => [
        ...formatSpeed(server, inContention),
        formatStall(server, 'waiter-killed', inRecovery),
        formatStall(server, 'drop', inRecovery),
      ]),
    )
  },
)
