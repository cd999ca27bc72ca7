/**
 * Injects the faults of `npm run verify` on each backend, and checks every guarantee. On the slow
 * backends, `.ci/run` injects only a sample of them, and the matrix each one.
 */

import { test, vi } from 'vitest'
import { IS_MATRIX } from '../../harness/helpers/settings.ts'
import { describePrerequisite } from '../environments/prerequisites.ts'
import type { AnyEnvironment } from '../fault-injection/verify.ts'
import { environments, expectValidUnderFault } from './environments.ts'

// Tests mostly wait. Each has a server of its own, so some of them run at a time.
vi.setConfig({ testTimeout: 900_000, maxConcurrency: 3 })

/** On the others, some faults are the regression tests of former bugs. */
const SAMPLED_BACKENDS = IS_MATRIX ? [] : ['postgres', 'mysql', 'mongodb']
/** The seed and the backend's name select the sample. */
const SAMPLE_SIZE = 8

/** @param mixture `mixed` has the faults that break no assumption, `mixed-broken` has the others */
async function runMixedFaults(
  environment: AnyEnvironment,
  mixture: 'mixed' | 'mixed-broken',
): Promise<void> {
  const faults = environment.faults.filter(
    ({ name, breaks, isIsolated }) =>
      !name.startsWith('mixed') && !isIsolated && (breaks === undefined) === (mixture === 'mixed'),
  )
  await expectValidUnderFault(environment, mixture, {
    injections: SAMPLED_BACKENDS.includes(environment.name)
      ? Math.min(faults.length, SAMPLE_SIZE)
      : faults.length,
    usesPorcupine: IS_MATRIX,
  })
}

// Beside two other busy servers on two cores, a round trip to MongoDB can take half of the TTL. A
// multi-lock then loses its first lease before it has the second, so MongoDB runs alone.
for (const environment of environments)
  test(
    `${environment.name}: processes, connections and servers fail, and mutual exclusion holds`,
    { concurrent: environment.name !== 'mongodb' },
    () => runMixedFaults(environment, 'mixed'),
  )

test.concurrent.for(environments)(
  '$name: servers lose data, and clocks run wrong: fencing tokens still increase, and fenced data is correct',
  (environment) => runMixedFaults(environment, 'mixed-broken'),
)

// The mixtures leave out the faults that this machine cannot inject, so report those as skipped.
const unavailableFaults = environments.flatMap(({ name: environment, skippedFaults }) =>
  skippedFaults.flatMap(({ name, requires }) =>
    requires === undefined || requires === 'proxy' ? [] : { environment, name, requires },
  ),
)
for (const { environment, name, requires } of unavailableFaults)
  test(`${environment}: ${name}`, ({ skip }) =>
    skip(`the fault ${name} requires ${describePrerequisite(requires)}`))
