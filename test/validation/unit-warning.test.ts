/** Numbers that probably mean seconds, where the mistake would otherwise be silent. */

import { Redis } from 'ioredis'
import { describe, expect, test } from 'vitest'
import { redisGuard } from '../../src/fencing/index.ts'
import type { Duration, Locks } from '../../src/index.ts'
import { collectWarnings, createWorld } from '../harness/helpers/world.ts'

type Use = (locks: Locks, value: Duration, name: string) => unknown

const createJob = (locks: Locks, name: string) => locks.job(name, { cron: '@daily' }, () => {})

async function collectWarningsFor(use: Use, values: readonly Duration[]): Promise<string[]> {
  const warnings: string[] = []
  const { locks, time } = createWorld({
    logger: { warn: (line) => warnings.push(line), debug() {} },
  })
  for (const [index, value] of values.entries())
    await time.runUntilSettled(Promise.resolve(use(locks, value, `name-${index}`)))
  return warnings
}

describe.each<[call: string, option: string, range: [number, number], use: Use]>([
  [
    'a detached acquire',
    'ttl',
    [100, 999],
    (locks, ttl, name) => locks.acquire(name, { detached: true, ttl }),
  ],
  [
    'a detached tryAcquire',
    'ttl',
    [100, 999],
    (locks, ttl, name) => locks.tryAcquire(name, { detached: true, ttl }),
  ],
  [
    'renew',
    'ttl',
    [100, 999],
    async (locks, ttl, name) => {
      const { token } = await locks.acquire(name, { detached: true, ttl: '1m' })
      await locks.renew(name, token, ttl)
    },
  ],
  ['tryAcquire', 'wait', [1, 99], (locks, wait, name) => locks.tryAcquire(name, { wait })],
  [
    'tryRun',
    'wait',
    [1, 99],
    (locks, wait, name) => locks.semaphore(name, 2).tryRun({ wait }, () => {}),
  ],
  ['job.run', 'wait', [1, 99], (locks, wait, name) => createJob(locks, name).run({ wait })],
  [
    'requestRelease',
    'wait',
    [1, 99],
    (locks, wait, name) => locks.admin.requestRelease(name, { wait }),
  ],
])('%s, for its %s,', (_, option, [lowest, highest], use) => {
  test.each([lowest, highest])(
    'warns once of the number %i, and says what to write',
    async (value) => {
      const advice = `DURATION_WITHOUT_UNIT.* ${option} is ${value},.*'${value}s'.*'${value}ms'`
      expect(await collectWarningsFor(use, [value, value, highest])).toEqual([
        expect.stringMatching(advice),
      ])
    },
  )

  test('accepts a unit, and a number that is plausible as milliseconds', async () => {
    expect(await collectWarningsFor(use, [`${lowest}ms`, '10s', highest + 1])).toEqual([])
  })
})

test.each<[string, Duration, Use]>([
  ['a try without a wait', 0, (locks, wait, name) => locks.tryAcquire(name, { wait })],
  ['a short backoff', 500, (locks, backoff, name) => createJob(locks, name).start({ backoff })],
  [
    'a startWithin, whose misses are reported',
    500,
    (locks, startWithin, name) => createJob(locks, name).start({ startWithin }),
  ],
  ['a wait whose timeout rejects', 50, (locks, wait, name) => locks.run(name, { wait }, () => {})],
  ['a ttl whose expiry is reported', 600, (locks, ttl, name) => locks.run(name, { ttl }, () => {})],
])('%s gets no warning', async (_, value, use) => {
  expect(await collectWarningsFor(use, [value])).toEqual([])
})

test('each option has its own warning', async () => {
  const use: Use = (locks, value, name) =>
    locks.tryAcquire(name, { detached: true, ttl: 600, wait: value })
  expect(await collectWarningsFor(use, [60])).toHaveLength(2)
})

test('all guards of a process warn once of a tokenTtl', () => {
  const warnings = collectWarnings()
  const redis = new Redis({ lazyConnect: true })
  for (const tokenTtl of ['600ms', 86_400_000, undefined] as const) redisGuard(redis, { tokenTtl })
  expect(warnings).toEqual([])
  for (const tokenTtl of [600, 900]) redisGuard(redis, { tokenTtl })
  expect(warnings).toEqual([expect.stringMatching(/DURATION_WITHOUT_UNIT: tokenTtl is 600/)])
})
