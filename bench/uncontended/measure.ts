/** Measures the latency, CPU time and throughput of locks that are free. */

import { compare } from '../lib/compare.ts'
import { GO_MUTEX, type Group, GROUPS } from '../lib/contestants/groups.ts'
import { cpuOfServers } from '../lib/cpu.ts'
import { hasGo } from '../lib/go.ts'
import type { Worker } from '../lib/processes.ts'
import { isAvailable, withServers, type Workers } from '../lib/servers.ts'
import type { Cost } from '../worker.ts'

const NAMES = 64
/** The time to add to a round trip of a free lock. Typical for two hosts in one data centre. */
export const LATENCY_US = 500

export const COLUMNS = [
  'one lock at a time, µs',
  'its CPU time in the process, µs',
  'in the server, µs',
  'with 0.5 ms of latency, µs',
  `${NAMES} names at once, locks/s`,
]

/**
 * Measures an uncontended lock: latency, client CPU time and server CPU time.
 *
 * @param all - All worker processes, whose CPU time must not count as the server's.
 */
async function costOf(
  worker: Worker,
  all: Workers,
  turn: { readonly ms: number },
): Promise<number[]> {
  const pids = all.map(({ pid }) => pid)
  const before = cpuOfServers(pids)
  const { pairs, us, cpuUs } = await worker.call<Cost>('one', turn)
  return [us, cpuUs / pairs, (cpuOfServers(pids) - before) / pairs]
}

/** Returns the rows of a table with {@link COLUMNS}. */
export function measureUncontended(
  group: Group,
  { rounds, turnMs }: { readonly rounds: number; readonly turnMs: number },
): Promise<string[]> {
  const turn = { ms: turnMs }
  // Each of the two warm-ups before the first round, which let the JIT compiler finish.
  const warmUp = { ms: 4 * turnMs }
  return withServers(group, async ({ start, compact }) => {
    const names = Object.keys(GROUPS[group])
      .concat(group === 'etcd' ? [GO_MUTEX] : [])
      .filter(isAvailable)
    const hasLatency = hasGo && group !== 'memory' && group !== 'file'
    const workers = new Map<string, Worker>()
    const remoteWorkers = new Map<string, Worker>()
    for (const name of names) {
      const local = (await start(name, 1))[0]!
      workers.set(name, local)
      const remote = hasLatency ? await start(name, 1, LATENCY_US) : []
      if (remote[0]) remoteWorkers.set(name, remote[0])
      await Promise.all([
        local.call('names', { ...warmUp, count: NAMES }),
        ...remote.map((worker) => worker.call('names', { ...warmUp, count: 8 })),
      ])
      await Promise.all([local, ...remote].map((worker) => worker.call('one', warmUp)))
    }
    const all = [...workers.values(), ...remoteWorkers.values()]
    return compare({
      title: `${group}, uncontended`,
      names,
      measures: [
        (name) => costOf(workers.get(name)!, all, turn),
        async (name) => [(await remoteWorkers.get(name)?.call<Cost>('one', turn))?.us ?? NaN],
        async (name) => [await workers.get(name)!.call<number>('names', { ...turn, count: NAMES })],
      ],
      rounds,
      beforeRound: compact,
    })
  })
}
