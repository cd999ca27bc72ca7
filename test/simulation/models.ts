/** The simulated backends. Each has a plan generator and a list of mutants. */
import { detachedMutants, detachedPlanOf } from './detached.ts'
import { electionMutants, electionPlanOf } from './elections.ts'
import { etcdMutants } from './etcd/mutants.ts'
import { etcdPlanOf } from './etcd/plan.ts'
import { flowControlMutants } from './flow-control-mutants.ts'
import { jobMutants, jobPlanOf } from './jobs.ts'
import { withLoad } from './load.ts'
import { memoryMutants } from './memory/mutants.ts'
import { memoryPlanOf } from './memory/plan.ts'
import { multiLockMutants, multiLockPlanOf } from './multi-lock.ts'
import type { Mutant } from './mutant.ts'
import type { Plan } from './plan.ts'
import { registerMutants } from './cas/mutants.ts'
import { registerPlanOf } from './cas/plan.ts'

export interface Model {
  readonly planOf: (seed: number) => Plan
  readonly mutants: readonly Mutant[]
}

export const MODELS = {
  memory: {
    planOf: (seed) => withLoad(memoryPlanOf(seed)),
    mutants: [...memoryMutants, ...flowControlMutants],
  },
  register: { planOf: (seed) => withLoad(registerPlanOf(seed)), mutants: registerMutants },
  etcd: { planOf: (seed) => withLoad(etcdPlanOf(seed)), mutants: etcdMutants },
  jobs: { planOf: jobPlanOf, mutants: jobMutants },
  elections: { planOf: electionPlanOf, mutants: electionMutants },
  'multi-lock': { planOf: multiLockPlanOf, mutants: multiLockMutants },
  detached: { planOf: detachedPlanOf, mutants: detachedMutants },
} as const satisfies Record<string, Model>

export type ModelName = keyof typeof MODELS
