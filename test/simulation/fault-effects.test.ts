import { expect, test } from 'vitest'
import { loadLibrary, SOURCE_DIR } from './library.ts'
import { MODELS } from './models.ts'
import type { FaultPlan, MessageFault, MessageKind, Plan } from './plan.ts'
import { runPlan } from './run.ts'

const library = await loadLibrary(SOURCE_DIR)

/** Three processes take turns at one mutex, with this fault alone. */
function createPlan(model: keyof typeof MODELS, fault: FaultPlan): Plan {
  const plan = MODELS[model].generatePlan(6)
  const process = plan.processes[0]!
  const task = {
    ...process.lanes[0]![0]!,
    primitive: 'mutex',
    gapMs: 0,
    holdMs: 400,
    waitMs: Infinity,
    abortAfterMs: undefined,
    maxHoldMs: undefined,
  } as const
  return {
    ...plan,
    faultsUntilMs: 3000,
    network: { ...plan.network, tailRate: 0, lossRate: 0, duplicateRate: 0, wakeLossRate: 0 },
    processes: [1, 2, 3].map((stream) => ({
      ...process,
      name: `p${stream}`,
      stream,
      startAtMs: 100 * stream,
      bursts: [],
      lanes: [[task]],
    })),
    faults: [fault],
  }
}

function hit(op: MessageKind, effect: MessageFault['effect'], messageNumber = 1): FaultPlan {
  return { kind: 'message', process: 'p2', op, effect, messageNumber, ms: 400 }
}

test.for([
  ['memory evict-again', 'memory', hit('acquire', 'evict-again')],
  ['memory astray', 'memory', hit('wake', 'astray')],
  ['cas astray', 'register', hit('wake', 'astray', 3)],
  ['cas release-message', 'register', hit('release', 'lose-reply')],
  ['etcd late-request', 'etcd', hit('wake', 'late-request')],
  ['memory evict', 'elections', { kind: 'evict', name: 'a', atMs: 200 }],
  ['memory slow-replies', 'memory', { kind: 'slow-replies', atMs: 100, forMs: 1, byMs: 50 }],
  ['memory pause', 'memory', { kind: 'pause', process: 'p1', atMs: 200, forMs: 10 }],
] as const)('%s has an effect in the model %s', async ([key, model, fault]) => {
  const { effects, violations } = await runPlan(createPlan(model, fault), library)
  expect(effects[key]).toBe(1)
  expect(violations).toEqual([])
})

test.for([
  ['lose-reply', hit('release', 'lose-reply', 99)],
  ['evict', { kind: 'evict', name: 'a', atMs: 0 }],
  ['pause', { kind: 'pause', process: 'p1', atMs: 2900, forMs: 10 }],
  ['partition', { kind: 'partition', process: 'p1', atMs: 2900, forMs: 10, direction: 'both' }],
] as const)('a planned %s that hits nothing counts as idle', async ([kind, fault]) => {
  const { effects } = await runPlan(createPlan('memory', fault), library)
  expect(effects[`memory ${kind}`]).toBe(0)
})
