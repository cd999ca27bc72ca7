/** Critical sections that return before their work is done. */

import assert from 'node:assert'
import { Readable } from 'node:stream'
import { runInNewContext } from 'node:vm'
import pg from 'pg'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { postgresGuard } from '../../src/fencing/index.ts'
import type { Locks } from '../../src/index.ts'
import { createWorld, trackOutcome } from '../harness/helpers/world.ts'

async function* generateAsync(): AsyncGenerator<number> {
  yield 1
}

function* generate(): Generator<number> {
  yield 1
}

const RECIPE = /maxHold.*try\/finally.*frameworks\.md#async-generators/
const REFUSAL = { code: 'INVALID_ARGUMENT', message: expect.stringMatching(RECIPE) }

/** Calls `fn` under the lock `name`. Rejects with the error that the application would receive. */
type Method = (locks: Locks, fn: () => unknown, name: string) => Promise<unknown>

const METHODS: Record<string, Method> = {
  run: (locks, fn, name) => locks.run(name, fn),
  tryRun: (locks, fn, name) => locks.tryRun(name, { ttl: '1m' }, fn),
  'a multi-lock': (locks, fn, name) => locks.run([name, 'z'], fn),
  'a mutex': (locks, fn, name) => locks.mutex(name).run(fn),
  'a read lock': (locks, fn, name) => locks.readWriteLock(name).readLock().tryRun(fn),
  'a semaphore': (locks, fn, name) => locks.semaphore(name, 2).run({ permits: 2 }, fn),
  'a job': (locks, fn, name) => locks.job(name, { cron: '@daily' }, fn).run(),
  'a term': (locks, fn, name) => locks.election(name).run(fn),
  'a started job': (locks, fn, name) =>
    new Promise((_, onError) => {
      locks.job(name, { cron: '@daily' }, fn).start({ immediately: true, attempts: 1, onError })
    }),
  onStartedLeading: (locks, fn, name) =>
    new Promise((_, onError) => {
      locks.election(name).campaign({ onStartedLeading: fn, onError })
    }),
  onStoppedLeading(locks, fn, name) {
    const candidate = locks.election(name).campaign({
      onStartedLeading: (): Promise<void> => candidate.stop(),
      onStoppedLeading: fn,
    })
    return candidate.done
  },
}

const throwForAnyKey = (_: object, key: PropertyKey): undefined => {
  if (key !== 'then') throw new Error('no such setting')
}

const revoked = Proxy.revocable({}, {})
revoked.revoke()

const cycle: unknown[] = []
cycle.push(cycle, Promise.resolve(cycle))

/** Results of correct programs, some of which look like unfinished work. */
const FINISHED_RESULTS = [
  [],
  [{ id: 1 }],
  [null],
  // eslint-disable-next-line unicorn/no-thenable -- a row may have a column of any name
  [{ then: 'a column' }],
  { subscribe() {}, publish() {} },
  Readable.from([1]),
  new ReadableStream(),
  new Response('a body'),
  new Set([1]).values(),
  { rows: generateAsync(), saves: [new Promise(() => {})] },
  { '@@observable'() {}, subscribe() {}, next() {} },
  new Proxy({}, { get: throwForAnyKey }),
  [new Proxy({}, { get: () => assert.fail('no such column') })],
  [revoked.proxy],
  cycle,
  Object.assign([], { 4_000_000_000: 'a sparse row' }),
  null,
]

/** Calls a function that returns `result`, and tells how far that call has come. */
async function callWith(method: Method, result: unknown) {
  const world = createWorld({ logger: { warn() {}, debug() {} } })
  const outcome = trackOutcome(method(world.locks, () => result, 'a'))
  await world.time.advance(1000)
  const isHeld = async (): Promise<boolean> => {
    const kinds = ['lock', 'semaphore', 'election'] as const
    const queues = kinds.map((kind) => world.peer.locks.admin.inspect('a', { kind }))
    return (await Promise.all(queues)).some(Boolean)
  }
  return { ...world, outcome, isHeld }
}

/** A query builder, which runs its query at each `then`. */
function createBuilder() {
  // eslint-disable-next-line unicorn/no-thenable -- that is what the test is about
  return { [Symbol.toStringTag]: 'Promise', then: vi.fn<() => void>() }
}

const refusal = (pattern: RegExp) => ({
  code: 'INVALID_ARGUMENT',
  message: expect.stringMatching(pattern),
})

/** A started job wraps the error of its function. */
const unwrap = (error: unknown): unknown => (error as Error | undefined)?.cause ?? error

describe.each(Object.entries(METHODS))('%s', (methodName, method) => {
  test('refuses a generator function before it sends anything', async () => {
    const { locks, calls, time } = createWorld()
    for (const fn of [generateAsync, generate, generateAsync.bind(undefined)])
      await expect(async () => method(locks, fn, 'a')).rejects.toMatchObject(REFUSAL)
    await time.advance(1000)
    expect(calls).toEqual([])
  })

  test('refuses a generator', async () => {
    const helper = ([1].values() as unknown as number[]).map(String)
    for (const generator of [generateAsync(), generate(), helper]) {
      const { outcome } = await callWith(method, generator)
      expect(unwrap(outcome.error)).toBeInstanceOf(TypeError)
      expect(unwrap(outcome.error)).toMatchObject(REFUSAL)
    }
  })

  test('refuses an Observable', async () => {
    const { outcome } = await callWith(method, { subscribe() {}, '@@observable'() {} })
    expect(unwrap(outcome.error)).toMatchObject(refusal(/"a".*an Observable.*lastValueFrom/))
  })

  test('accepts rows, a client, a Subject, a stream, an iterator and any object', async () => {
    for (const result of FINISHED_RESULTS)
      expect((await callWith(method, result)).outcome.error).toBeUndefined()
  })

  describe.skipIf(methodName === 'onStartedLeading')('with an array', () => {
    test('holds the lock for the promises of each batch', async () => {
      for (const toBatch of [Array.of, async (save: unknown) => [save]]) {
        const save = Promise.withResolvers<void>()
        const { outcome, isHeld, time } = await callWith(method, [toBatch(save.promise)])
        expect(await isHeld()).toBe(true)
        save.reject(new Error('bad row'))
        await time.advance(100)
        expect(unwrap(outcome.error)).toMatchObject({ message: 'bad row' })
      }
    })

    test('refuses one of generators or Observables', async () => {
      for (const lazy of [generateAsync(), { subscribe() {}, '@@observable'() {} }]) {
        const { outcome } = await callWith(method, [lazy])
        expect(unwrap(outcome.error)).toMatchObject(refusal(/a generator|an Observable/))
      }
    })

    test('holds the lock until each promise has resolved, from any realm', async () => {
      const first = Promise.withResolvers<void>()
      const second = runInNewContext('Promise.withResolvers()') as typeof first
      const result = ['a cached row', first.promise, undefined, second.promise]
      const { time, outcome, isHeld } = await callWith(method, result)
      for (const { resolve } of [first, second]) {
        expect([await isHeld(), outcome.settled]).toEqual([true, false])
        resolve()
        await time.advance(1000)
      }
      expect([await isHeld(), outcome.error]).toEqual([false, undefined])
    })

    test('fails with the earliest error, when no promise is pending', async () => {
      const [late, early] = [Promise.withResolvers(), Promise.withResolvers()]
      const { time, outcome, isHeld } = await callWith(method, [late.promise, early.promise])
      early.reject(new Error('early'))
      await time.advance(1000)
      expect([await isHeld(), outcome.settled]).toEqual([true, false])
      late.reject(new Error('late'))
      await time.advance(1000)
      expect([await isHeld(), unwrap(outcome.error)]).toEqual([false, new Error('early')])
    })

    test('refuses other thenables without running them, after its promises', async () => {
      const [builder, save] = [createBuilder(), Promise.withResolvers<void>()]
      const { time, outcome, isHeld } = await callWith(method, [save.promise, builder])
      expect([await isHeld(), outcome.settled]).toEqual([true, false])
      save.resolve()
      await time.advance(1000)
      expect(unwrap(outcome.error)).toMatchObject(refusal(/"a".*array of queries.*Promise\.all/))
      expect(builder.then).not.toHaveBeenCalled()
    })
  })
})

test('run returns the array itself, and calls then of a lazy promise once', async () => {
  const lazy = new (class extends Promise<number> {})((resolve) => resolve(1))
  const then = vi.spyOn(lazy, 'then')
  const result = [lazy]
  expect((await callWith(METHODS['run']!, result)).outcome.value).toBe(result)
  expect(then).toHaveBeenCalledOnce()
})

test('onStoppedLeading can end the promises that onStartedLeading has returned', async () => {
  const { locks, time } = createWorld()
  const consumer = Promise.withResolvers()
  const candidate = locks.election('a').campaign({
    onStartedLeading: () => [consumer.promise],
    onStoppedLeading: consumer.resolve,
  })
  await time.advance(1000)
  await time.runUntilSettled(candidate.stop())
  expect(await consumer.promise).toMatchObject({ code: 'STOPPED' })
})

test.for([
  ['a rejected promise', () => [Promise.reject(new Error('no paper'))]],
  ['a generator', () => generateAsync()],
  ['a query builder', () => [createBuilder()]],
] as const)('a job that returns %s is not recorded as done', async ([, fn]) => {
  const { locks, peer, time } = createWorld()
  const failing = locks.job<unknown>('a', { cron: '@daily' }, fn).run()
  await expect(time.runUntilSettled(failing)).rejects.toThrow(/no paper|has returned/)
  const retry = peer.locks.job('a', { cron: '@daily' }, ({ attempt }) => attempt).run()
  expect(await time.runUntilSettled(retry)).toMatchObject({ status: 'ran', value: 2 })
})

test('an Observable is recognized by the symbol of a polyfill too', async () => {
  const observable = Symbol('observable')
  Reflect.set(Symbol, 'observable', observable)
  onTestFinished(() => void Reflect.deleteProperty(Symbol, 'observable'))
  const { outcome } = await callWith(METHODS['run']!, { [observable]() {} })
  expect(outcome.error).toMatchObject(refusal(/an Observable/))
})

test('a guard refuses a generator function before it connects', async () => {
  const holder = { prefix: '', name: 'a', fencingToken: 1n }
  const transaction = postgresGuard(new pg.Pool()).transaction(holder, generateAsync)
  await expect(transaction).rejects.toMatchObject(REFUSAL)
})

test('run returns finished work unchanged, and releases its lock', async () => {
  const { locks, isFree } = createWorld()
  for (const result of FINISHED_RESULTS) {
    expect((await locks.run('a', () => result)) === result).toBe(true)
    expect(await isFree('a')).toBe(true)
  }
})
