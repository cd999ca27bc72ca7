/**
 * Overloads each backend with ten times its measured throughput.
 *
 * The server needs the machine's cores, so this file is a project of its own, which runs after all
 * other tests. Beside them, MongoDB takes seconds for a single write, which no client can hide.
 */

import { test } from 'vitest'
import { IS_MATRIX } from '../../harness/helpers/settings.ts'
import { environments, expectValidUnderFault } from './environments.ts'

// Each test takes about 20 s, so only the matrix runs them on every server.
test.for(environments.filter(({ name }) => IS_MATRIX || name === 'mysql'))(
  '$name: under ten times the load that it can take, no call fails and no held lock is lost',
  { timeout: 900_000 },
  (environment) => expectValidUnderFault(environment, 'overload', { injections: 1 }),
)
