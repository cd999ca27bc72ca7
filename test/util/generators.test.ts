/** Critical sections whose work would only start after the release. */
import { Readable } from 'node:stream'
import pg from 'pg'
import { describe, expect, test } from 'vitest'
import { postgresGuard } from '../../src/fencing/index.ts'
import type { Locks } from '../../src/index.ts'
import { collectWarnings, createWorld } from '../harness/helpers/world.ts'

async function* generateAsync(): AsyncGenerator<number> {
  yield 1
}

function* generate(): Generator<number> {
  yield 1
}

const RECIPE = /maxHold.*try\/finally.*frameworks\.md#async-generators/
const REFUSAL = { code: 'INVALID_ARGUMENT', message: expect.stringMatching(RECIPE) }

const METHODS: Record<string, (locks: Locks, fn: () => unknown, name: string) => unknown> = {
  run: (locks, fn, name) => locks.run(name, fn),
  tryRun: (locks, fn, name) => locks.tryRun(name, { ttl: '1m' }, fn),
  'a multi-lock': (locks, fn, name) => locks.run([name, 'z'], fn),
  'a mutex': (locks, fn, name) => locks.mutex(name).run(fn),
  'a read lock': (locks, fn, name) => locks.readWriteLock(name).readLock().tryRun(fn),
  'a semaphore': (locks, fn, name) => locks.semaphore(name, 2).run({ permits: 2 }, fn),
  'a job': (locks, fn, name) => locks.job(name, { cron: '@daily' }, fn).run(),
  'a campaign': (locks, fn, name) => locks.election(name).campaign({ onStartedLeading: fn }),
}

describe.each(Object.entries(METHODS))('%s', (_, call) => {
  test('refuses a generator function before it sends anything', async () => {
    const { locks, calls, time } = createWorld()
    for (const fn of [generateAsync, generate, generateAsync.bind(undefined)])
      await expect(async () => call(locks, fn, 'a')).rejects.toMatchObject(REFUSAL)
    await time.advance(1000)
    expect(calls).toEqual([])
  })

  test('warns once if its function returns an async generator', async () => {
    const warnings = collectWarnings()
    const { locks, time } = createWorld()
    for (const name of ['a', 'b']) {
      call(locks, async () => generateAsync(), name)
      await time.advance(1000)
    }
    expect(warnings).toEqual([expect.stringMatching(/^HOLDFAST_GENERATOR_RETURNED: .*"a"/)])
    expect(warnings[0]).toMatch(RECIPE)
  })
})

test('a guard refuses a generator function before it connects', async () => {
  const holder = { prefix: '', name: 'a', fencingToken: 1n }
  const transaction = postgresGuard(new pg.Pool()).transaction(holder, generateAsync)
  await expect(transaction).rejects.toMatchObject(REFUSAL)
})

test('a function may return a stream or an iterator', async () => {
  const warnings = collectWarnings()
  const { locks } = createWorld()
  for (const result of [Readable.from([1]), new ReadableStream(), generate(), null])
    expect(await locks.run('a', () => result)).toBe(result)
  expect(warnings).toEqual([])
})
