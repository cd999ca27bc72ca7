/**
 * Runs trials of `npm run verify` as tests.
 *
 * - `HOLDFAST_BACKEND=etcd` tests only that backend.
 * - `HOLDFAST_REDIS_CLIENT=redis5` tests only Redis, through a client of that package.
 */
import { resolve } from 'node:path'
import { isMissing } from '../../verify/environments/databases.ts'
import { ARENAS } from '../../verify/environments/index.ts'
import { tellTo } from '../../verify/torture/telling.ts'
import type { AnyArena } from '../../verify/torture/verify.ts'
import { verify } from '../../verify/torture/verify.ts'
import { IS_MATRIX, SEED } from '../helpers/settings.ts'
import { expectHeld } from './expect-held.ts'

const client = process.env['HOLDFAST_REDIS_CLIENT']
const worker =
  client === undefined
    ? [resolve('verify/dist/worker.js')]
    : ['--no-warnings', resolve('test/verify/through-client.ts'), client]

const onlyBackend = client === undefined ? process.env['HOLDFAST_BACKEND'] : 'redis'

/** The backends that are selected and installed. */
export const arenas = ARENAS.filter(({ name }) =>
  onlyBackend === undefined
    ? (IS_MATRIX || !['sentinel', 'cluster'].includes(name)) && !isMissing(name)
    : name === onlyBackend,
)

/** Injects one fault, and asserts that every guarantee held. */
export function expectFaultHeld(
  arena: AnyArena,
  fault: string,
  options: Pick<Parameters<typeof verify>[1], 'strikes' | 'usesPorcupine'>,
): Promise<void> {
  return expectHeld(async (keep) => {
    const [trial] = await verify([arena], {
      keep,
      seed: SEED,
      minutes: 0,
      each: false,
      faults: [fault],
      program: [process.execPath, ...worker],
      tell: tellTo({ line: console.log, now: () => {} }),
      ...options,
    })
    return trial
  })
}
