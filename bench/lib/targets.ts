/** Measures holdfast against its speed targets. Each target is a ratio of two rates. */
import type { Cost } from '../worker.ts'
import { hasGo } from './go.ts'
import type { Group } from './groups.ts'
import { GO_MUTEX } from './groups.ts'
import { formatNumber, formatRow } from './page.ts'
import type { Worker } from './processes.ts'
import { median } from './processes.ts'
import type { Testbed } from './servers.ts'
import { withServers } from './servers.ts'

interface Target {
  readonly load: string
  /** The number of concurrent callers. */
  readonly callers: number
  /** The contestant that holdfast is compared with. */
  readonly baseline: string
  /** The minimum of holdfast's rate divided by that of the baseline. */
  readonly minRatio: number
  /** Whether holdfast's callers share one semaphore. Otherwise each has a name of its own. */
  readonly isSemaphore?: boolean
  readonly hasLatency?: boolean
}

export const TARGETS: Partial<Record<Group, readonly Target[]>> = {
  redis: [
    { load: 'one name', callers: 1, baseline: 'redis-semaphore', minRatio: 0.6 },
    {
      load: 'one name, 0.5 ms of latency',
      callers: 1,
      baseline: 'redis-semaphore',
      minRatio: 0.85,
      hasLatency: true,
    },
  ],
  etcd: [
    { load: 'one name', callers: 1, baseline: GO_MUTEX, minRatio: 0.8 },
    { load: '64 names', callers: 64, baseline: GO_MUTEX, minRatio: 0.9 },
    {
      load: '96 callers of a semaphore with 100 permits',
      callers: 96,
      baseline: 'etcd:',
      minRatio: 0.7,
      isSemaphore: true,
    },
  ],
  mysql: [{ load: '64 names', callers: 64, baseline: '`INSERT`, `DELETE`', minRatio: 1 }],
  mongodb: [{ load: '64 names', callers: 64, baseline: 'mongo-locks', minRatio: 1 }],
}

export const TARGETS_HEAD = [
  '| | load | locks/s | compared with | its locks/s | ratio | middle half of the rounds | target |',
  '|---|---|---:|---|---:|---:|---:|---:|',
].join('\n')

interface Schedule {
  readonly rounds: number
  readonly turnMs: number
  readonly warmUpMs: number
}

/** Returns one table row for each target of a server. */
export function measureTargets(group: Group, schedule: Schedule): Promise<string[]> {
  const targets = (TARGETS[group] ?? []).filter(
    ({ baseline, hasLatency }) => hasGo || (baseline !== GO_MUTEX && !hasLatency),
  )
  return withServers(group, async (testbed) => {
    const rows: string[] = []
    for (const target of targets) {
      console.error(`${group}: ${target.load}`)
      const cells = await measureTarget(group, target, testbed, schedule)
      rows.push(formatRow([rows.length === 0 ? `**\`${group}:\`**` : '', ...cells]))
    }
    return rows
  })
}

async function measureTarget(
  group: Group,
  { load, callers, baseline, minRatio, isSemaphore, hasLatency }: Target,
  { start, startRemote, compact }: Testbed,
  { rounds, turnMs, warmUpMs }: Schedule,
): Promise<string[]> {
  const startOne = async (name: string): Promise<Worker> =>
    hasLatency ? startRemote(name) : (await start(name, 1))[0]!
  const sides = [
    { worker: await startOne(`${group}:`), job: isSemaphore ? 'permits' : 'names' },
    { worker: await startOne(baseline), job: 'names' },
  ].map((side) => ({ ...side, rates: [] as number[] }))
  // Many callers reach the thresholds of the JIT compiler sooner than one.
  const warmUp = { count: Math.max(callers, 64), ms: warmUpMs }
  await Promise.all(sides.map(({ worker, job }) => worker.call(job, warmUp)))
  for (let round = 0; round < rounds; round += 1) {
    await compact()
    for (const { worker, job, rates } of round % 2 === 0 ? sides : sides.toReversed())
      rates.push(
        callers === 1
          ? 1e6 / (await worker.call<Cost>('one', { ms: turnMs })).us
          : await worker.call<number>(job, { count: callers, ms: turnMs }),
      )
  }
  await Promise.all(sides.map(({ worker }) => worker.end()))
  const [ours, theirs] = sides.map(({ rates }) => rates) as [number[], number[]]
  const ratios = ours.map((rate, round) => rate / theirs[round]!).sort((a, b) => a - b)
  const quarter = Math.floor(rounds / 4)
  const ratio = median(ratios)
  return [
    load,
    formatNumber(median(ours)),
    isSemaphore ? `${callers} separate names` : baseline,
    formatNumber(median(theirs)),
    `**${ratio.toFixed(2)}**`,
    `${ratios[quarter]!.toFixed(2)} to ${ratios.at(-1 - quarter)!.toFixed(2)}`,
    ratio >= minRatio ? String(minRatio) : `${minRatio}, missed`,
  ]
}
