/**
 * Injects each fault of `npm run verify` once on each backend, and checks every guarantee.
 *
 * - `HOLDFAST_BACKEND=etcd` tests only that backend.
 * - `HOLDFAST_REDIS_CLIENT=redis5` tests only Redis, through a client of that package.
 */
import { resolve } from 'node:path'
import { test, vi } from 'vitest'
import { isMissing } from '../../verify/environments/databases.ts'
import { ARENAS } from '../../verify/environments/index.ts'
import { judgementOf } from '../../verify/operations.ts'
import { tellTo } from '../../verify/torture/telling.ts'
import type { AnyArena } from '../../verify/torture/verify.ts'
import { verify } from '../../verify/torture/verify.ts'
import { MATRIX, SEED, TIMES } from '../helpers/effort.ts'
import { expectHeld } from './expect-held.ts'

// Trials mostly wait. Each has a server of its own, so some of them run at a time.
vi.setConfig({ testTimeout: 900_000 * TIMES, maxConcurrency: 3 })

const client = process.env['HOLDFAST_REDIS_CLIENT']
const worker =
  client === undefined
    ? [resolve('verify/dist/worker.js')]
    : ['--no-warnings', resolve('test/verify/through-client.ts'), client]

/** @param mixture `mixed` has the faults that break no assumption, `mixed-broken` has the others */
async function attack(arena: AnyArena, mixture: 'mixed' | 'mixed-broken'): Promise<void> {
  const faults = arena.faults.filter(
    ({ name, breaks, isIsolated }) =>
      !name.startsWith('mixed') && !isIsolated && (breaks === undefined) === (mixture === 'mixed'),
  )
  await expectHeld(async (keep) => {
    const [ended] = await verify([arena], {
      keep,
      seed: SEED,
      minutes: 0,
      each: false,
      strikes: faults.length * TIMES,
      faults: [mixture],
      program: [process.execPath, ...worker],
      tell: tellTo({ line: console.log, now: () => {} }),
      ...(MATRIX && { judge: judgementOf }),
    })
    return ended
  })
}

const onlyBackend = client === undefined ? process.env['HOLDFAST_BACKEND'] : 'redis'
const arenas = ARENAS.filter(({ name }) =>
  onlyBackend === undefined
    ? (MATRIX || !['sentinel', 'cluster'].includes(name)) && !isMissing(name)
    : name === onlyBackend,
)

test.concurrent.for(arenas)(
  '$name: processes, connections and servers fail, and mutual exclusion holds',
  (arena) => attack(arena, 'mixed'),
)

test.concurrent.for(arenas)(
  '$name: servers lose data, and clocks run wrong: fencing tokens still increase, and fenced data is correct',
  (arena) => attack(arena, 'mixed-broken'),
)

// An overload uses all cores, so these trials run one at a time, after the others. Each takes about
// 20 s, so only the matrix runs them on every server.
test.for(arenas.filter(({ name }) => MATRIX || name === 'mysql'))(
  '$name: under ten times the load that it can take, no call fails and no held lock is lost',
  async (arena) => {
    await expectHeld(async (keep) => {
      const [ended] = await verify([arena], {
        keep,
        seed: SEED,
        minutes: 0,
        each: false,
        strikes: 1,
        faults: ['overload'],
        program: [process.execPath, ...worker],
        tell: tellTo({ line: console.log, now: () => {} }),
      })
      return ended
    })
  },
)
