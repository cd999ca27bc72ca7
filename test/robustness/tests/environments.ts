/**
 * Runs the fault tests of `npm run verify` under Vitest.
 *
 * - `HOLDFAST_BACKEND=etcd` tests only that backend. Kubernetes is tested only this way, in a
 *   row of the matrix.
 * - `HOLDFAST_PLAIN_KEYS=1` tests the environments of `--plain-keys` instead.
 * - `HOLDFAST_REDIS_CLIENT=redis5` tests only Redis, through a client of that package.
 */

import { resolve } from 'node:path'
import { IS_MATRIX, SEED } from '../../harness/helpers/settings.ts'
import { ENVIRONMENTS, PLAIN_KEYS_ENVIRONMENTS, isMissing } from '../environments/index.ts'
import { createReporter } from '../fault-injection/reporter.ts'
import { type AnyEnvironment, verify } from '../fault-injection/verify.ts'
import { expectValid } from './expect-valid.ts'

const client = process.env['HOLDFAST_REDIS_CLIENT']
const worker =
  client === undefined
    ? [resolve('test/robustness/dist/worker.js')]
    : ['--no-warnings', resolve('test/robustness/tests/redis-client-worker.ts'), client]

const onlyBackend = client === undefined ? process.env['HOLDFAST_BACKEND'] : 'redis'

const omitted = IS_MATRIX ? ['kubernetes'] : ['kubernetes', 'sentinel', 'cluster']

const candidates =
  process.env['HOLDFAST_PLAIN_KEYS'] === '1' ? PLAIN_KEYS_ENVIRONMENTS : ENVIRONMENTS

/** The backends that are selected and installed. */
export const environments = candidates.filter(({ name }) =>
  onlyBackend === undefined ? !omitted.includes(name) && !isMissing(name) : name === onlyBackend,
)

/** Injects one fault, and asserts that every guarantee held. */
export function expectValidUnderFault(
  environment: AnyEnvironment,
  fault: string,
  options: Pick<Parameters<typeof verify>[1], 'injections' | 'usesPorcupine'>,
): Promise<void> {
  return expectValid(async (saveHistory) => {
    const [result] = await verify([environment], {
      saveHistory,
      seed: SEED,
      minutes: 0,
      isOneTestPerFault: false,
      faults: [fault],
      program: [process.execPath, ...worker],
      reporter: createReporter({ line: console.log, progress: () => {} }),
      ...options,
    })
    return result
  })
}
