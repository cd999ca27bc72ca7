/**
 * Plans in which the processes are candidates of one election, and each leader is told to stop in
 * the middle of its work. The ordinary checkers verify that the work of two leaders never overlaps.
 */
import { registerPlanOf } from './cas/plan.ts'
import { etcdPlanOf } from './etcd/plan.ts'
import { singlePlanOf } from './memory/plan.ts'
import type { Mutant } from './mutant.ts'
import type { Plan, TaskPlan } from './plan.ts'

const GENERATORS = [singlePlanOf, registerPlanOf, etcdPlanOf]

const toCandidate = (task: TaskPlan): TaskPlan => ({
  ...task,
  shape: 'mutex',
  name: 'leader',
  accesses: 0,
  isCandidate: true,
})

export function electionPlanOf(seed: number): Plan {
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
    mistake: 'a requested stop releases the term while the leader is still working',
    patches: [
      {
        file: 'primitives/election.ts',
        find: 'cleanups.push(() => graceTimer.cancel())',
        replace: 'cleanups.push(() => graceTimer.cancel())\n    void term.release()',
      },
    ],
    seedsMax: 50,
  },
  {
    name: 'stop-callback-is-not-awaited',
    mistake: 'a candidate releases its term before onStoppedLeading has settled',
    patches: [
      {
        file: 'primitives/candidate.ts',
        find: 'await invokeCallback(term, () => onStoppedLeading',
        replace: 'void invokeCallback(term, () => onStoppedLeading',
      },
    ],
    seedsMax: 50,
  },
]
