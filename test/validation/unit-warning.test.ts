/** Numbers that probably mean seconds, where the mistake would otherwise be silent. */

import { Redis } from 'ioredis'
import { describe, expect, test } from 'vitest'
import { redisGuard } from '../../src/fencing/index.ts'
import type { DetachedLease, Duration, Locks } from '../../src/index.ts'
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

describe.each<[call: string, use: Use]>([
  ['tryAcquire', (locks, wait, name) => locks.tryAcquire(name, { wait })],
  ['tryRun', (locks, wait, name) => locks.semaphore(name, 2).tryRun({ wait }, () => {})],
  ['job.run', (locks, wait, name) => createJob(locks, name).run({ wait })],
  ['requestRelease', (locks, wait, name) => locks.admin.requestRelease(name, { wait })],
])('%s, for its wait,', (_, use) => {
  const [lowest, highest] = [1, 99]

  test.each([lowest, highest])(
    'warns once of the number %i, and says what to write',
    async (value) => {
      const advice = `DURATION_WITHOUT_UNIT.* wait is ${value},.*'${value}s'.*'${value}ms'`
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

const TOO_SMALL = [0.5, 60, 600, 999.5]

const describeRefusal = (option: string, value: number): object => ({
  name: 'RangeError',
  code: 'INVALID_ARGUMENT',
  message: expect.stringMatching(`^${option} is ${value},.*'${value}s'.*'${value}ms'`) as string,
})

describe.each<[string, (locks: Locks, ttl: Duration, token: string) => Promise<unknown>]>([
  ['a detached acquire', (locks, ttl) => locks.acquire('free', { detached: true, ttl })],
  ['a detached tryAcquire', (locks, ttl) => locks.tryAcquire('free', { detached: true, ttl })],
  ['renew', (locks, ttl, token) => locks.renew('held', token, ttl)],
])('%s', (_, use) => {
  async function holdLease() {
    const world = createWorld()
    const { token } = await world.locks.acquire('held', { detached: true, ttl: '100ms' })
    return { ...world, token }
  }

  test.each(TOO_SMALL)('refuses the ttl %d before anything is sent', async (ttl) => {
    const { locks, calls, token } = await holdLease()
    await expect(use(locks, ttl, token)).rejects.toMatchObject(describeRefusal('ttl', ttl))
    expect(calls).toEqual(['acquire'])
  })

  test.each([
    ['600ms', 600],
    ['600s', 600_000],
    [1000, 1000],
  ] as const)('takes the ttl %s for %i ms, without a warning', async (ttl, ms) => {
    const warnings = collectWarnings()
    const { locks, time, token } = await holdLease()
    const { name } = (await use(locks, ttl, token)) as DetachedLease
    await time.advance(ms - 1)
    expect((await locks.admin.inspect(name))?.holders).toHaveLength(1)
    await time.advance(2)
    expect(await locks.admin.inspect(name)).toBeUndefined()
    expect(warnings).toEqual([])
  })
})

test('a guard refuses a tokenTtl that is a small number', () => {
  const redis = new Redis({ lazyConnect: true })
  for (const tokenTtl of ['600ms', 1000, undefined] as const) redisGuard(redis, { tokenTtl })
  for (const tokenTtl of TOO_SMALL)
    expect(() => redisGuard(redis, { tokenTtl })).toThrow(
      expect.objectContaining(describeRefusal('tokenTtl', tokenTtl)),
    )
})
