/**
 * What each operation may cost its server, as counted by that server. If a change exceeds a budget
 * on purpose, raise the budget, and give the reason in the commit message.
 *
 * Redis's commands and etcd's commits have no slack, except in a listing. The other budgets leave
 * some for the version of the server, for batching, and for the reads that start a watch on etcd.
 */

import { beforeAll, describe, expect, test } from 'vitest'
import { METERED_SERVERS, type MeteredServer } from '../harness/costs/servers.ts'
import { Testbed } from '../harness/costs/testbed.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import type { Counts } from '../harness/servers/meters.ts'
import * as operations from './operations.ts'

/** One number holds for both sizes. A pair marks a cost that depends on the size. */
type Budget = number | readonly [small: number, large: number]

interface Row {
  /** `N` stands for the size. */
  readonly title: string
  readonly measure: (testbed: Testbed, size: number) => Promise<Counts>
  readonly sizes: readonly [small: number, large: number]
  /** How the counts grow with the size, apart from the depth of an index. */
  readonly growth: string
  readonly redis?: Record<'scripts' | 'commands', Budget>
  readonly etcd?: Record<'requests' | 'commits' | 'kB', Budget>
  readonly postgres?: Record<'statements' | 'pages', Budget>
}

const BUDGETS: readonly Row[] = [
  {
    title: 'a free lock, beside N held locks',
    measure: operations.useFreeLock,
    sizes: [10, 500],
    growth: 'constant',
    redis: { scripts: 2, commands: 8 },
    etcd: { requests: 2, commits: 2, kB: 0.2 },
    postgres: { statements: 2, pages: 18 },
  },
  {
    title: 'a handover, with N waiters',
    measure: operations.handOverLock,
    sizes: [10, 300],
    growth: 'constant',
    redis: { scripts: 3, commands: 33 },
    etcd: { requests: 6, commits: 4, kB: 2.5 },
    postgres: { statements: 3, pages: 52 },
  },
  {
    title: 'a handover with an early claim, with N waiters',
    measure: operations.handOverWithEarlyClaim,
    sizes: [10, 300],
    growth: 'constant',
    redis: { scripts: 1, commands: 11 },
  },
  {
    title: 'a handover after N others, during a long transaction',
    measure: operations.handOverInLongTransaction,
    sizes: [10, 600],
    growth: 'constant, except when a page of the table fills up',
    postgres: { statements: 3, pages: 60 },
  },
  {
    title: 'a poll by the last of N waiters',
    measure: operations.pollLast,
    sizes: [10, 300],
    growth: 'constant',
    redis: { scripts: 1, commands: 13 },
    etcd: { requests: 2, commits: 0, kB: [9, 1.2] },
    postgres: { statements: 1, pages: 10 },
  },
  {
    title: 'a poll from the middle of N waiters',
    measure: operations.pollMiddle,
    sizes: [10, 300],
    growth: 'constant, but linear on PostgreSQL, which counts the waiters ahead',
    redis: { scripts: 1, commands: 13 },
    etcd: { requests: 2, commits: 0, kB: [9, 1.2] },
    postgres: { statements: 1, pages: [12, 22] },
  },
  {
    title: 'five timeouts, behind N waiters',
    measure: operations.timeOut,
    sizes: [10, 300],
    growth: 'constant, but linear in the bytes on etcd, where the shared lookup counts positions',
    redis: { scripts: 11, commands: 152 },
    etcd: { requests: [32, 37], commits: 10, kB: [42, 75] },
    postgres: { statements: 11, pages: 250 },
  },
  {
    title: 'a handover in a full semaphore of N permits',
    measure: operations.handOverPermit,
    sizes: [10, 500],
    growth: 'linear up to 100 permits and then constant, but always linear in the bytes on etcd',
    redis: { scripts: 4, commands: [73, 54] },
    etcd: { requests: 11, commits: 4, kB: [50, 600] },
    postgres: { statements: 4, pages: 85 },
  },
  {
    title: "a job's first run, beside N held locks",
    measure: operations.runJob,
    sizes: [10, 500],
    growth: 'constant',
    redis: { scripts: 10, commands: 79 },
    etcd: { requests: 27, commits: 12, kB: 8 },
    postgres: { statements: 12, pages: 145 },
  },
  {
    title: 'one page of a listing of N held locks',
    measure: operations.listHeldLocks,
    sizes: [1200, 2400],
    growth: 'constant: a page has about 1,000 locks, or 100 on etcd',
    redis: { scripts: 1050, commands: 4200 },
    etcd: { requests: 105, commits: 0, kB: 65 },
    postgres: { statements: 3, pages: 11_500 },
  },
  {
    title: 'one page of a listing among N unused names',
    measure: operations.listUnusedNames,
    sizes: [10_000, 50_000],
    growth: 'constant',
    postgres: { statements: 2, pages: 150 },
  },
]

const COLUMNS = (['redis', 'etcd', 'postgres'] as const).filter(
  (column) => !METERED_SERVERS[column].isMissing,
)

describe.each(COLUMNS)('%s', (column) => {
  let server: MeteredServer
  beforeAll(async () => {
    server = await METERED_SERVERS[column].start()
    return () => server.end()
  })

  for (const { title, measure, sizes, growth, [column]: budgets } of BUDGETS) {
    if (!budgets) continue
    test.each(sizes)(`${title.replace('N', '%i')}: within budget`, async (size) => {
      const counts = await measure(closeAfterTest(new Testbed(server)), size)
      for (const [unit, budget] of Object.entries(budgets)) {
        const limit = typeof budget === 'number' ? budget : budget[sizes.indexOf(size)]!
        expect.soft(counts[unit], `${unit} (growth: ${growth})`).toBeLessThanOrEqual(limit)
        // A statistic that a server has renamed would be read as 0, and pass every budget.
        if (limit > 0) expect.soft(counts[unit], `${unit} are counted`).toBeGreaterThan(0)
      }
    })
  }
})
