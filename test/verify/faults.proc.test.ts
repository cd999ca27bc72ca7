/** Injects each fault of `npm run verify` once on each backend, and checks every guarantee. */
import { test, vi } from 'vitest'
import type { AnyArena } from '../../verify/torture/verify.ts'
import { IS_MATRIX, RUN_MULTIPLIER } from '../helpers/settings.ts'
import { arenas, expectFaultHeld } from './trials.ts'

// Trials mostly wait. Each has a server of its own, so some of them run at a time.
vi.setConfig({ testTimeout: 900_000 * RUN_MULTIPLIER, maxConcurrency: 3 })

/** @param mixture `mixed` has the faults that break no assumption, `mixed-broken` has the others */
async function attack(arena: AnyArena, mixture: 'mixed' | 'mixed-broken'): Promise<void> {
  const faults = arena.faults.filter(
    ({ name, breaks, isIsolated }) =>
      !name.startsWith('mixed') && !isIsolated && (breaks === undefined) === (mixture === 'mixed'),
  )
  await expectFaultHeld(arena, mixture, {
    strikes: faults.length * RUN_MULTIPLIER,
    usesPorcupine: IS_MATRIX,
  })
}

test.concurrent.for(arenas)(
  '$name: processes, connections and servers fail, and mutual exclusion holds',
  (arena) => attack(arena, 'mixed'),
)

test.concurrent.for(arenas)(
  '$name: servers lose data, and clocks run wrong: fencing tokens still increase, and fenced data is correct',
  (arena) => attack(arena, 'mixed-broken'),
)
