/** Measures throughput and peak memory as the number of concurrent calls grows. */

import { setTimeout as sleep } from 'node:timers/promises'
import type { Group } from '../lib/contestants/groups.ts'
import type { Worker } from '../lib/processes.ts'
import { MACHINE, withServers } from '../lib/servers.ts'
import type { LoadResult } from '../worker.ts'

export const MAX_LOAD = 100_000
const LIMIT_MS = 60_000
/** The extra time for a worker whose event loop is too busy to report that it was cut off. */
const REPORT_MS = 10_000
const MIN_MS = 2000
const WARM_UP = { callers: 32, minMs: 1000, limitMs: LIMIT_MS }

/** The library that holdfast is compared with. None needs a connection for each lock. */
const PEERS: Readonly<Record<Group, string>> = {
  memory: 'async-mutex',
  file: 'proper-lockfile',
  redis: 'redis-semaphore',
  etcd: 'etcd3',
  postgres: 'verrou',
  mysql: 'verrou',
  mongodb: 'mongo-locks',
}

export interface MeasuredPoint {
  readonly load: number
  readonly status: 'finished' | 'cut off'
  /** Successful calls per second. */
  readonly throughput: number
  readonly failed: number
  readonly peakMb: number
}

export type Point =
  | MeasuredPoint
  | { readonly load: number; readonly status: 'skipped' | 'crashed' | 'unresponsive' }

/** The points of one library on one server, by increasing load. */
export interface Series {
  readonly library: string
  readonly points: readonly Point[]
}

export interface ScaleResult {
  readonly group: Group
  /** The Node.js version and the number of cores. */
  readonly machine: string
  readonly holdfast: Series
  readonly peer: Series
}

export function isMeasured(point: Point): point is MeasuredPoint {
  return point.status === 'finished' || point.status === 'cut off'
}

/** Measures holdfast and one peer on each server, at each power of ten and at `maxLoad`. */
export async function measureScale(
  groups: readonly Group[],
  maxLoad: number,
): Promise<ScaleResult[]> {
  const loads: number[] = []
  for (let load = 1; load < maxLoad; load *= 10) loads.push(load)
  loads.push(maxLoad)
  const results: ScaleResult[] = []
  for (const group of groups)
    results.push({
      group,
      machine: MACHINE,
      holdfast: await measureSeries(group, `${group}:`, loads),
      peer: await measureSeries(group, PEERS[group], loads),
    })
  return results
}

/** Uses a new server, so that the backlog of one library cannot slow down another. */
function measureSeries(group: Group, library: string, loads: readonly number[]): Promise<Series> {
  return withServers(group, async ({ start }) => {
    const points: Point[] = []
    for (const load of loads) {
      const point: Point = canFinish(load, points.at(-1))
        ? await measurePoint((await start(library, 1))[0]!, load)
        : { load, status: 'skipped' }
      console.error(`${group}, ${library}: ${JSON.stringify(point)}`)
      points.push(point)
    }
    return { library, points }
  })
}

/**
 * Predicts whether a load can finish in time. Below 1,000 callers, the previous point may not have
 * saturated the server, so its throughput predicts nothing.
 */
function canFinish(load: number, previous: Point | undefined): boolean {
  if (previous === undefined) return true
  if (previous.status !== 'finished') return false
  return previous.load < 1000 || (load / previous.throughput) * 1000 <= LIMIT_MS
}

async function measurePoint(worker: Worker, load: number): Promise<Point> {
  try {
    await worker.call('load', WARM_UP)
    const result = await Promise.race([
      worker.call<LoadResult>('load', { callers: load, minMs: MIN_MS, limitMs: LIMIT_MS }),
      sleep(LIMIT_MS + REPORT_MS, undefined, { ref: false }),
    ])
    if (result === undefined) return { load, status: 'unresponsive' }
    return {
      load,
      status: result.isCutOff ? 'cut off' : 'finished',
      throughput: Math.round((result.succeeded / result.elapsedMs) * 1000),
      failed: result.failed,
      peakMb: Math.round(result.peakMb),
    }
  } catch (error) {
    console.error((error as Error).message.slice(0, 1000))
    return { load, status: 'crashed' }
  } finally {
    await worker.end()
  }
}
