/**
 * Plans in which the processes are candidates of one election, and each leader is told to stop in
 * the middle of its work. The ordinary checkers verify that the work of two leaders never overlaps.
 * The lanes of a process share its client, so their campaigns also replace each other.
 */

import { generateCasPlan } from './cas/plan.ts'
import { generateEtcdPlan } from './etcd/plan.ts'
import { generateSingleServerPlan } from './memory/plan.ts'
import type { Mutant } from './mutant.ts'
import type { Plan, TaskPlan } from './plan.ts'

const GENERATORS = [generateSingleServerPlan, generateCasPlan, generateEtcdPlan]

const toCandidate = (task: TaskPlan): TaskPlan => ({
  ...task,
  primitive: 'mutex',
  name: 'leader',
  accesses: 0,
  isCandidate: true,
})

export function generateElectionPlan(seed: number): Plan {
  const plan = GENERATORS[seed % GENERATORS.length]!(Math.ceil(seed / GENERATORS.length))
  const processes = plan.processes.map((process) => ({
    ...process,
    lanes: process.lanes.map((lane) => lane.map(toCandidate)),
  }))
  return { ...plan, seed, processes }
}

export const electionMutants: readonly Mutant[] = [
  {
    name: 'stop-releases-term',
    description: 'a requested stop releases the term while the leader is still working',
    patches: [
      {
        file: 'primitives/election.ts',
        find: 'cleanups.push(() => graceTimer.cancel())',
        replace: 'cleanups.push(() => graceTimer.cancel())\n    void term.release()',
      },
    ],
    maxSeeds: 50,
  },
  {
    name: 'stop-callback-is-not-awaited',
    description: 'a candidate releases its term before onStoppedLeading has settled',
    patches: [
      {
        file: 'primitives/candidate.ts',
        find: 'await invokeCallback(term, async () =>',
        replace: 'void invokeCallback(term, async () =>',
      },
    ],
    maxSeeds: 50,
  },
]
