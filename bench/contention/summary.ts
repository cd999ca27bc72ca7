/** The paragraph of the README that sums up the contention benchmark, in both languages. */

import { formatNumber } from '../lib/page.ts'
import { type ContentionResult, getMedians } from './results.ts'

/** The hold of the quoted waits. The quoted rates are those without any work. */
const WORK_MS = 5

export interface Figures {
  readonly rate: string
  readonly medianWait: string
  readonly longestWait: string
}

/** Returns one lock's figures, rounded as the README and docs/comparison.md show them. */
export function formatFigures(
  results: readonly ContentionResult[],
  server: string,
  lock: string,
): Figures {
  const { holds, windowMs } = results.find(({ group }) => group === server)!
  const getSample = (holdMs: number) => {
    const { libraries } = holds.find((hold) => hold.holdMs === holdMs)!
    return getMedians(libraries.find(({ name }) => name === lock)!.rounds)
  }
  const formatWait = (waitMs: number): string => {
    const text = waitMs < 10 ? waitMs.toFixed(1) : formatNumber(Math.round(waitMs))
    return text === formatNumber(windowMs) ? `${text}+ ms` : `${text} ms`
  }
  const { p50Ms, longestMs } = getSample(WORK_MS)
  return {
    rate: formatNumber(Math.round(getSample(0).rate)),
    medianWait: formatWait(p50Ms),
    longestWait: formatWait(longestMs),
  }
}

/** Returns the paragraph for each README, by the path of that page. */
export function formatSummaries(results: readonly ContentionResult[]): Record<string, string> {
  const redis = formatFigures(results, 'redis', 'redis:')
  const peer = formatFigures(results, 'redis', 'redis-semaphore')
  const postgres = formatFigures(results, 'postgres', 'postgres:')
  const advisory = formatFigures(results, 'postgres', '`pg_advisory_lock`')
  return {
    'README.md': [
      '**holdfast is not the fastest lock.** When twelve callers loop on one lock and do no work,',
      `it grants ${redis.rate} locks per second on Redis to redis-semaphore's ${peer.rate},`,
      `and ${postgres.rate} on PostgreSQL to an advisory lock's ${advisory.rate}.`,
      `With ${WORK_MS} ms of work on Redis, its median wait is ${redis.medianWait},`,
      `and redis-semaphore's is ${peer.medianWait}.`,
      `In return, the longest wait is ${redis.longestWait} instead of ${peer.longestWait},`,
      'although that loop is the worst case for a lock that polls.',
    ].join('\n'),
    // A line break would be shown as a space.
    'docs/zh/README.md': [
      '**holdfast 不是最快的锁**。十二个调用方循环争抢一把锁且临界区为空时，',
      `它在 Redis 上每秒加锁 ${redis.rate} 次，redis-semaphore 为 ${peer.rate} 次；`,
      `在 PostgreSQL 上为 ${postgres.rate} 次，advisory lock 为 ${advisory.rate} 次。`,
      `在 Redis 上持锁 ${WORK_MS} 毫秒时，它的等待中位数是 ${redis.medianWait}，`,
      `redis-semaphore 是 ${peer.medianWait}。`,
      `换来的是最长等待只有 ${redis.longestWait}，而不是 ${peer.longestWait}，`,
      '不过这种循环是对轮询式锁最不利的场景。',
    ].join(''),
  }
}
