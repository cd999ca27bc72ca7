/** Plans in which overlapping multi-locks compete with each other and with single locks. */

import { generateCasPlan } from './cas/plan.ts'
import { generateSingleServerPlan } from './memory/plan.ts'
import type { Mutant } from './mutant.ts'
import type { Plan, TaskPlan } from './plan.ts'
import { Random } from './random.ts'

/** Separates the random streams of the multi-locks from those of the plan. */
const STREAM_ID = 5000
const NAMES = ['a', 'b', 'c', 'd', 'e', 'f', 'g']

export function generateMultiLockPlan(seed: number): Plan {
  const plan = seed % 3 === 0 ? generateCasPlan(seed) : generateSingleServerPlan(seed)
  const processes = plan.processes.map((process) => {
    const random = new Random(seed, STREAM_ID, process.stream)
    return {
      ...process,
      lanes: process.lanes.map((lane) =>
        lane.map((task) => toMultiLock(random, process.name, task)),
      ),
    }
  })
  return { ...plan, processes }
}

/** Half of the multi-locks start with a private name, so that their batches race. */
function toMultiLock(random: Random, process: string, task: TaskPlan): TaskPlan {
  if (random.chance(0.2)) return { ...task, name: random.pick(NAMES) }
  const names = [
    random.pick(['a', `0-${process}`]),
    ...NAMES.slice(1).filter(() => random.chance(0.7)),
  ]
  return {
    ...task,
    primitive: 'mutex',
    names,
    jobPeriodMs: 0,
    accesses: Math.min(task.accesses, 1),
  }
}

const acquisition = 'primitives/multi-acquisition.ts'

export const multiLockMutants: readonly Mutant[] = [
  {
    name: 'keeps-later-names',
    description: 'a multi-lock that loses a race keeps later names while it waits, and deadlocks',
    patches: [
      {
        file: acquisition,
        find: 'if (!lease || lease.loss || this.#cancellation.signal.aborted) break',
        replace: 'if (!lease || lease.loss || this.#cancellation.signal.aborted) continue',
      },
      { file: acquisition, find: 'granted.slice(keptCount)', replace: '[]' },
      {
        file: acquisition,
        find: 'this.#pending.splice(0, keptCount)',
        replace:
          'this.#pending.splice(0, count, ...requests.filter(({ name }) => !this.#leases.some((each) => each.name === name)))',
      },
    ],
    maxSeeds: 200,
  },
  {
    name: 'multi-lock-keeps-grants-after-gap',
    description:
      'a batch keeps the grants that follow a refused name, and then waits for that name',
    patches: [
      {
        file: acquisition,
        find: 'for (const lease of granted) {',
        replace: 'for (const [index, lease] of granted.entries()) {',
      },
      {
        file: acquisition,
        find: 'this.#cancellation.signal.aborted) break',
        replace:
          'this.#cancellation.signal.aborted) continue\n        granted[index] = undefined\n        this.#pending.splice(index - keptCount, 1)',
      },
      {
        file: acquisition,
        find: 'granted.slice(keptCount)',
        replace: 'granted',
      },
      {
        file: acquisition,
        find: '    this.#pending.splice(0, keptCount)\n',
        replace: '',
      },
    ],
    maxSeeds: 200,
  },
  {
    name: 'no-rollback',
    description: 'a multi-lock neither keeps nor releases the grants after a lost race',
    patches: [{ file: acquisition, find: 'granted.slice(keptCount)', replace: '[]' }],
    maxSeeds: 200,
  },
  {
    name: 'aged-leases',
    description: 'a multi-lock does not renew the leases that have aged while it waited',
    patches: [{ file: acquisition, find: 'await this.#renewEarlierLeases()', replace: '' }],
    maxSeeds: 200,
  },
]
