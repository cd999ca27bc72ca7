/** The simulated backends. Each has a plan generator and a list of mutants. */
import { etcdMutants } from './etcd/mutants.ts'
import { etcdPlanOf } from './etcd/plan.ts'
import { memoryMutants } from './memory/mutants.ts'
import { memoryPlanOf } from './memory/plan.ts'
import type { Mutant } from './mutant.ts'
import type { Plan } from './plan.ts'
import { registerMutants } from './cas/mutants.ts'
import { registerPlanOf } from './cas/plan.ts'

export interface Model {
  readonly planOf: (seed: number) => Plan
  readonly mutants: readonly Mutant[]
}

export const MODELS = {
  memory: { planOf: memoryPlanOf, mutants: memoryMutants },
  register: { planOf: registerPlanOf, mutants: registerMutants },
  etcd: { planOf: etcdPlanOf, mutants: etcdMutants },
} as const satisfies Record<string, Model>

export type ModelName = keyof typeof MODELS
