/** The README's table of headline figures, in both languages, from the published results. */

import { readFileSync } from 'node:fs'
import { type ContentionResult, getMedians } from './contention/results.ts'
import { formatHead, formatNumber, formatRow, updatePage } from './lib/page.ts'
import { formatStall, type Row } from './recovery/results.ts'

/** The hold of the quoted waits. The quoted rates are those without any work. */
const WORK_MS = 5
const EVENTS = ['lost-reply', 'waiter-killed', 'kill']

interface Lock {
  readonly label: string
  readonly server: string
  /** Its name in each benchmark. */
  readonly inContention: string
  readonly inRecovery?: string
}

const describeHoldfast = (server: string, title: string): Lock => ({
  label: `**holdfast, ${title}**`,
  server,
  inContention: `${server}:`,
  inRecovery: 'holdfast',
})
const describePeer = (server: string, name: string): Lock => ({
  label: name,
  server,
  inContention: name,
  inRecovery: name,
})

const LOCKS: readonly Lock[] = [
  describeHoldfast('redis', 'Redis'),
  describePeer('redis', 'redis-semaphore'),
  describeHoldfast('etcd', 'etcd'),
  describePeer('etcd', 'etcd3'),
  describeHoldfast('postgres', 'PostgreSQL'),
  { label: 'advisory lock', server: 'postgres', inContention: '`pg_advisory_lock`' },
]

const COLUMNS_BY_PAGE = {
  'README.md': [
    'locks/s',
    'wait, ms: median / longest',
    'stall: lost reply',
    'waiter crashes',
    'primary crashes',
  ],
  'docs/zh/README.md': [
    '每秒加锁次数',
    '等待（ms）：中位数 / 最长',
    '停滞：响应丢失',
    '等待者崩溃',
    '主节点崩溃',
  ],
}

function readResults<T>(name: string): T[] {
  return JSON.parse(readFileSync(new URL(`results/${name}.json`, import.meta.url), 'utf8')) as T[]
}

function formatSpeed(results: readonly ContentionResult[], lock: Lock): string[] {
  const { holds, windowMs } = results.find(({ group }) => group === lock.server)!
  const getSample = (holdMs: number) => {
    const { libraries } = holds.find((hold) => hold.holdMs === holdMs)!
    return getMedians(libraries.find(({ name }) => name === lock.inContention)!.rounds)
  }
  const formatWait = (waitMs: number): string => {
    const text = waitMs < 10 ? waitMs.toFixed(1) : formatNumber(Math.round(waitMs))
    return text === formatNumber(windowMs) ? `${text}+` : text
  }
  const { p50Ms, longestMs } = getSample(WORK_MS)
  return [
    formatNumber(Math.round(getSample(0).rate)),
    `${formatWait(p50Ms)} / ${formatWait(longestMs)}`,
  ]
}

function formatStalls(rows: readonly Row[], { server, inRecovery }: Lock): string[] {
  return EVENTS.map((event) => {
    if (inRecovery === undefined) return '–'
    const { outcomes } = rows.find((row) => row.backend === server && row.event === event)!
    return formatStall(outcomes.find(({ library }) => library === inRecovery)!)
  })
}

/** Returns the table for each README, by the path of that page. */
export function formatHeadlines(): [path: string, table: string][] {
  const contention = readResults<ContentionResult>('contention')
  const recovery = readResults<Row>('recovery')
  const rows = LOCKS.map((lock) =>
    formatRow([lock.label, ...formatSpeed(contention, lock), ...formatStalls(recovery, lock)]),
  )
  return Object.entries(COLUMNS_BY_PAGE).map(([path, columns]) => [
    path,
    [formatHead(columns), ...rows].join('\n'),
  ])
}

export function writeHeadlines(): void {
  for (const [path, table] of formatHeadlines()) updatePage('pages', () => table, path)
}
