/**
 * `npm run verify -- --plain-keys`. `.ci/run` injects one fault on one server, and the matrix row
 * `faults: plain keys` each fault on each topology, in `faults.proc.test.ts`.
 */

import { resolve } from 'node:path'
import { expect, test } from 'vitest'
import { eventually, hostNow } from '../../harness/clocks/host-clock.ts'
import { SEED } from '../../harness/helpers/settings.ts'
import { withPlainKeys } from '../environments/plain-keys.ts'
import { redis } from '../environments/redis.ts'
import type { Fault } from '../fault-injection/nemesis.ts'
import { PLAIN_PROCESS } from '../fault-injection/plain-client.ts'
import { runTest } from '../fault-injection/run-test.ts'
import { toAnyEnvironment } from '../fault-injection/verify.ts'
import { exclusiveNames } from '../fault-injection/workloads.ts'
import { expectValidUnderFault } from './environments.ts'

test.concurrent('with plainKeys, workers and a plain client exclude each other', () =>
  expectValidUnderFault(toAnyEnvironment(withPlainKeys(redis)), 'holder-killed', { injections: 1 }))

test.concurrent('without plainKeys, the checker reports overlaps with the plain client', async () => {
  const held: Fault = {
    name: 'held',
    description: 'a worker holds a lock until the plain client has taken it too',
    async inject({ pool }) {
      const [holder, name] = [pool.workers[0]!, exclusiveNames(pool.prefix)[0]!]
      await holder.call('acquire', { name, ttlMs: 300_000 })
      const heldAt = hostNow()
      const isTaken = (): boolean =>
        pool
          .events()
          .filter((event) => event.kind === 'granted')
          .filter(
            ({ process, at, until }) => process === PLAIN_PROCESS && heldAt < at && at < until,
          )
          .some((grant) => name.endsWith(grant.name))
      await eventually(isTaken, 'an overlap')
      await holder.call('finishSection')
    },
  }
  const result = await runTest({ ...withPlainKeys(redis), plainKeys: undefined }, held, {
    seed: SEED,
    injections: 1,
    seconds: 0,
    program: [process.execPath, resolve('test/robustness/dist/worker.js')],
  })
  expect(result.verdict).toBe('invalid')
  expect(result.violations).toContainEqual({
    checker: 'exclusion',
    text: expect.stringContaining(`${PLAIN_PROCESS}/`) as string,
  })
})
