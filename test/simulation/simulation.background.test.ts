import { expect, test } from 'vitest'
import { CaseCounter } from '../harness/history/exemptions.ts'
import { brokenPoolsMutant } from './etcd/mutants.ts'
import { generateEtcdPlan } from './etcd/plan.ts'
import { loadLibrary, SOURCE_DIR } from './library.ts'
import { withLoad } from './load.ts'
import { MODELS } from './models.ts'
import { withMutant } from './mutant.ts'
import type { Plan } from './plan.ts'
import { runPlan, runSampled } from './run.ts'
import { FIRST_SIZED_SEED } from './size-scale.ts'
import { type Dimension, LARGE_SIZES } from './sizes.ts'

const library = await loadLibrary(SOURCE_DIR)

test.each([
  ['memory', MODELS.memory.generatePlan],
  ['register', MODELS.register.generatePlan],
  ['etcd', MODELS.etcd.generatePlan],
  ['detached', MODELS.detached.generatePlan],
  ['daily-jobs', MODELS['daily-jobs'].generatePlan],
  ['job-restarts', MODELS['job-restarts'].generatePlan],
  ['swarm-memory', MODELS['swarm-memory'].generatePlan],
  ['swarm-cas', MODELS['swarm-cas'].generatePlan],
  ['swarm-etcd', MODELS['swarm-etcd'].generatePlan],
])('%s: the same seed gives the same history, event for event', async (_, generatePlan) => {
  for (let seed = 1; seed <= 6; seed += 1) {
    const [first, second] = [
      await runSampled(generatePlan(seed), library, true),
      await runSampled(generatePlan(seed), library, true),
    ]
    expect(second.events).toEqual(first.events)
    expect(second.traceLines).toEqual(first.traceLines)
  }
})

/**
 * Runs schedules and asserts that none has a violation. Returns the count of each kind of event and
 * fault.
 *
 * @param breaksAssumptions - Whether the faults break the assumptions of mutual exclusion. If so, the run
 *   continues until mutual exclusion has failed.
 */
async function countEventKinds(
  schedules: number,
  generatePlan: (seed: number) => Plan,
  breaksAssumptions: boolean,
): Promise<{ readonly kinds: ReadonlyMap<string, number>; readonly overlaps: number }> {
  const kinds = new Map<string, number>()
  let overlaps = 0
  for (
    let seed = 1;
    seed <= (breaksAssumptions && overlaps === 0 ? 10 : 1) * schedules;
    seed += 1
  ) {
    const plan = generatePlan(seed)
    const mayOverlap = plan.faults.some(({ kind }) => kind === 'freeze' || kind === 'forget')
    if (seed > schedules && !mayOverlap) continue
    const { events, violations, ...outcome } = await runSampled(plan, library)
    expect(violations, `seed ${seed}`).toEqual([])
    overlaps += outcome.overlaps
    for (const event of events) {
      const kind = event.kind === 'fault' ? event.description.split(/[ ,]/, 1)[0]! : event.kind
      kinds.set(kind, (kinds.get(kind) ?? 0) + 1)
    }
  }
  return { kinds, overlaps }
}

const COMMON_EVENTS = [
  'granted',
  'released',
  'lost',
  'acquire-failed',
  'deadline',
  'access',
  'crash',
  'pause',
]
const QUEUE_EVENTS = [...COMMON_EVENTS, 'checked', 'retained']

test.each([
  [
    'memory',
    MODELS.memory.generatePlan,
    100,
    true,
    [...QUEUE_EVENTS, 'force-released', 'data-loss'],
  ],
  ['register', MODELS.register.generatePlan, 70, false, [...QUEUE_EVENTS, 'force-released']],
  ['jobs', MODELS.jobs.generatePlan, 45, false, COMMON_EVENTS],
  [
    'elections',
    MODELS.elections.generatePlan,
    45,
    false,
    COMMON_EVENTS.filter((kind) => kind !== 'access'),
  ],
  ['multi-lock', MODELS['multi-lock'].generatePlan, 40, false, COMMON_EVENTS],
  ['detached', MODELS.detached.generatePlan, 60, false, [...COMMON_EVENTS, 'token-call']],
  [
    'etcd',
    MODELS.etcd.generatePlan,
    80,
    true,
    [...QUEUE_EVENTS, 'data-loss', 'leads', 'steps', 'dies', 'stands', 'resets', 'away', 'drops'],
  ],
] as const)(
  '%s: many schedules violate no guarantee, and cover each kind of event',
  async (...row) => {
    const [, generatePlan, schedules, breaksAssumptions, expectedKinds] = row
    const { kinds, overlaps } = await countEventKinds(schedules, generatePlan, breaksAssumptions)
    for (const kind of expectedKinds) expect(kinds.get(kind), kind).toBeGreaterThan(5)
    // Faults that never break mutual exclusion prove nothing.
    expect(overlaps > 0).toBe(breaksAssumptions)
  },
)

test.each(['table', 'swarm-memory', 'swarm-cas', 'swarm-etcd'] as const)(
  '%s: a few schedules violate no guarantee',
  async (model) => {
    for (let seed = 21; seed <= 50; seed += 1) {
      const { violations } = await runSampled(MODELS[model].generatePlan(seed), library)
      expect(violations, `seed ${seed}`).toEqual([])
    }
  },
)

test('daily-jobs: removals and changes of zone neither repeat nor skip a date', async () => {
  const cases = new CaseCounter()
  for (let seed = 1; seed <= 50; seed += 1) {
    const outcome = await runPlan(MODELS['daily-jobs'].generatePlan(seed), library)
    expect(outcome.violations, `seed ${seed}`).toEqual([])
    for (const [key, count] of Object.entries(outcome.cases)) cases.count(key, count)
  }
  for (const check of ['job-repeat', 'job-removed', 'job-missed', 'job-retry', 'job-trigger'])
    expect(cases.counts[check], check).toBeGreaterThan(10)
})

test.each(['swarm-memory', 'swarm-cas', 'swarm-etcd'] as const)(
  '%s: no replica begins an occurrence from before a removal',
  async (model) => {
    let checkedCount = 0
    for (let seed = 1; seed <= 200; seed += 1) {
      const plan = MODELS[model].generatePlan(seed)
      if (!plan.features?.includes('remove-job')) continue
      const { violations, cases } = await runSampled(plan, library)
      expect(violations, `seed ${seed}`).toEqual([])
      checkedCount += (cases['job-removed'] ?? 0) - (cases['job-removed skipped job-clock'] ?? 0)
    }
    expect(checkedCount).toBeGreaterThan(10)
  },
)

test.each(['swarm-memory', 'swarm-cas', 'swarm-etcd'] as const)(
  '%s: crowds reach large sizes, and violate no guarantee',
  async (model) => {
    const missing = new Set<Dimension>([
      'waiters of a lock',
      'holders of a lock',
      'locks in use',
      'calls that timed out',
      'messages in a tick',
    ])
    if (model === 'swarm-etcd') missing.add('revisions in a response')
    for (
      let seed = FIRST_SIZED_SEED;
      seed < FIRST_SIZED_SEED + 2000 && missing.size > 0;
      seed += 1
    ) {
      const plan = MODELS[model].generatePlan(seed)
      if (!plan.crowd) continue
      const { violations, sizes } = await runSampled(plan, library)
      expect(violations, `seed ${seed}`).toEqual([])
      for (const dimension of missing)
        if ((sizes[dimension] ?? 0) >= LARGE_SIZES[dimension]) missing.delete(dimension)
    }
    expect([...missing]).toEqual([])
  },
)

test('a knob changes its own schedule, and no later one', async () => {
  const plan = MODELS.memory.generatePlan(1)
  const knobs = [{ file: 'core/lease/lease-renewer.ts', name: 'JITTER_THRESHOLD', value: 0 }]
  const { events } = await runPlan(plan, library)
  expect((await runPlan({ ...plan, knobs }, library)).events).not.toEqual(events)
  expect((await runPlan(plan, library)).events).toEqual(events)
})

test('etcd: a short wait that ends during the steps of a contended acquire is no outage', async () => {
  const { violations } = await runPlan(withLoad(generateEtcdPlan(500_000_294)), library)
  expect(violations).toEqual([])
})

test('etcd: a lease or a key that is pooled twice can delay a lock, but never frees one', async () => {
  const checkers = new Set<string>()
  await withMutant(brokenPoolsMutant, SOURCE_DIR, async (mutated) => {
    for (let seed = 1; seed <= brokenPoolsMutant.maxSeeds; seed += 1) {
      const { violations } = await runSampled(MODELS.etcd.generatePlan(seed), mutated)
      for (const { checker } of violations) checkers.add(checker)
    }
  })
  checkers.delete('liveness')
  expect([...checkers]).toEqual(['lease-sharing'])
})

test('etcd: waiters that read only a part of their queue violate nothing', async () => {
  const knobs = [{ file: 'backends/etcd/queue/queues.ts', name: 'SHORT_QUEUE_LENGTH', value: 2 }]
  for (let seed = 1; seed <= 40; seed += 1) {
    const { violations } = await runSampled({ ...MODELS.etcd.generatePlan(seed), knobs }, library)
    expect(violations, `seed ${seed}`).toEqual([])
  }
})
