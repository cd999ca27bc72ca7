import { expect, test } from 'vitest'
import { loadLibrary, SOURCE_DIR } from './library.ts'
import { MODELS } from './models.ts'
import { runPlan } from './run.ts'

const library = await loadLibrary(SOURCE_DIR)

test.for([
  { startAtMs: 600_000, gapMs: 0 },
  { startAtMs: 0, gapMs: 600_000 },
])('a process that is idle as planned does not hang: %o', async ({ startAtMs, gapMs }) => {
  const plan = MODELS.memory.generatePlan(6)
  const process = plan.processes[0]!
  const task = { ...process.lanes[0]![0]!, primitive: 'mutex', gapMs, holdMs: 400 } as const
  const { events, violations } = await runPlan(
    {
      ...plan,
      faultsUntilMs: 0,
      faults: [],
      network: { ...plan.network, tailRate: 0, lossRate: 0, duplicateRate: 0, wakeLossRate: 0 },
      processes: [{ ...process, startAtMs, bursts: [], lanes: [[task, task]] }],
    },
    library,
  )
  expect(violations).toEqual([])
  expect(events.filter(({ kind }) => kind === 'granted')).toHaveLength(2)
})
