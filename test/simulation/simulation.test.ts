import { expect, test } from 'vitest'
import { brokenPools } from './etcd/mutants.ts'
import { loadLibrary, source } from './library.ts'
import { MODELS } from './models.ts'
import { withMutant } from './mutant.ts'
import type { Plan } from './plan.ts'
import { run } from './run.ts'

const library = await loadLibrary(source)

test.each([
  ['one coordinator', MODELS.memory.planOf],
  ['register', MODELS.register.planOf],
  ['etcd', MODELS.etcd.planOf],
  ['detached', MODELS.detached.planOf],
])('%s: the same seed gives the same history, event for event', async (_, plan) => {
  for (let seed = 1; seed <= 20; seed += 1) {
    const [one, other] = [
      await run(plan(seed), library, { trace: true }),
      await run(plan(seed), library, { trace: true }),
    ]
    expect(other.events).toEqual(one.events)
    expect(other.lines).toEqual(one.lines)
  }
})

/**
 * Runs schedules and asserts that none has a violation. Returns the count of each kind of event and
 * fault.
 *
 * @param goesBeyond - Whether the faults break the assumptions of mutual exclusion. If so, the run
 *   continues until mutual exclusion has failed.
 */
async function seenIn(
  schedules: number,
  plan: (seed: number) => Plan,
  goesBeyond: boolean,
): Promise<{ readonly kinds: ReadonlyMap<string, number>; readonly overlaps: number }> {
  const kinds = new Map<string, number>()
  let overlaps = 0
  for (let seed = 1; seed <= (goesBeyond && overlaps === 0 ? 10 : 1) * schedules; seed += 1) {
    const { events, violations, ...outcome } = await run(plan(seed), library)
    expect(violations, `seed ${seed}`).toEqual([])
    overlaps += outcome.overlaps
    for (const event of events) {
      const kind = event.kind === 'fault' ? event.description.split(/[ ,]/, 1)[0]! : event.kind
      kinds.set(kind, (kinds.get(kind) ?? 0) + 1)
    }
  }
  return { kinds, overlaps }
}

const EVERYWHERE = [
  'granted',
  'released',
  'lost',
  'acquire-failed',
  'deadline',
  'access',
  'crash',
  'pause',
]
const QUEUE = [...EVERYWHERE, 'checked', 'retained']

test.each([
  ['one coordinator', MODELS.memory.planOf, 100, true, [...QUEUE, 'force-released', 'data-loss']],
  ['register', MODELS.register.planOf, 100, false, [...QUEUE, 'force-released']],
  ['jobs', MODELS.jobs.planOf, 45, false, EVERYWHERE],
  ['elections', MODELS.elections.planOf, 45, false, EVERYWHERE.filter((kind) => kind !== 'access')],
  ['multi-lock', MODELS['multi-lock'].planOf, 50, false, EVERYWHERE],
  ['detached', MODELS.detached.planOf, 90, false, [...EVERYWHERE, 'token-call']],
  [
    'etcd',
    MODELS.etcd.planOf,
    300,
    true,
    [...QUEUE, 'data-loss', 'leads', 'steps', 'dies', 'stands', 'resets', 'away', 'drops'],
  ],
] as const)('%s: many schedules break nothing, and something happens in them', async (...row) => {
  const [, plan, schedules, goesBeyond, wanted] = row
  const { kinds, overlaps } = await seenIn(schedules, plan, goesBeyond)
  for (const kind of wanted) expect(kinds.get(kind), kind).toBeGreaterThan(5)
  // Faults that never break mutual exclusion prove nothing.
  expect(overlaps > 0).toBe(goesBeyond)
})

test('etcd: a lease or a key that is pooled twice can delay a lock, but never frees one', async () => {
  const checkers = new Set<string>()
  await withMutant(brokenPools, source, async (mutated) => {
    for (let seed = 1; seed <= brokenPools.seedsMax; seed += 1) {
      const { violations } = await run(MODELS.etcd.planOf(seed), mutated)
      for (const { checker } of violations) checkers.add(checker)
    }
  })
  checkers.delete('liveness')
  expect([...checkers]).toEqual(['lease-sharing'])
})
