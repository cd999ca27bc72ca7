/** Critical sections that return before their work is done. */
import { Readable } from 'node:stream'
import { runInNewContext } from 'node:vm'
import pg from 'pg'
import { describe, expect, onTestFinished, test } from 'vitest'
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
  'a term': (locks, fn, name) => locks.election(name).run(fn),
  'a started job': (locks, fn, name) =>
    locks.job(name, { cron: '@daily' }, fn).start({ immediately: true }),
  onStartedLeading: (locks, fn, name) => locks.election(name).campaign({ onStartedLeading: fn }),
  onStoppedLeading(locks, fn, name) {
    const candidate = locks.election(name).campaign({
      onStartedLeading: (): Promise<void> => candidate.stop(),
      onStoppedLeading: fn,
    })
  },
}

const throwForAnyKey = (_: object, key: PropertyKey): undefined => {
  if (key !== 'then') throw new Error('no such setting')
}

const revoked = Proxy.revocable({}, {})
revoked.revoke()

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
  generate(),
  { '@@observable'() {}, subscribe() {}, next() {} },
  new Proxy({}, { get: throwForAnyKey }),
  [revoked.proxy],
  null,
]

async function collectWarningsFor(
  call: (typeof METHODS)[string],
  result: unknown,
): Promise<string[]> {
  const warnings: string[] = []
  const { locks, time } = createWorld({
    logger: { warn: (line) => warnings.push(line), debug() {} },
  })
  for (const name of ['a', 'b']) {
    call(locks, () => result, name)
    await time.advance(1000)
  }
  return warnings
}

describe.each(Object.entries(METHODS))('%s', (method, call) => {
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
    expect(warnings).toEqual([expect.stringMatching(/^HOLDFAST_UNFINISHED_WORK: .*"a"/)])
    expect(warnings[0]).toMatch(RECIPE)
  })

  test('warns once if its function returns an Observable', async () => {
    expect(await collectWarningsFor(call, { subscribe() {}, '@@observable'() {} })).toEqual([
      expect.stringMatching(/UNFINISHED_WORK.*"a".*an Observable.*lastValueFrom/),
    ])
  })

  test('warns once of an array of promises, unless its lease outlasts the function', async () => {
    const warning = expect.stringMatching(/UNFINISHED_WORK.*"a".*array of promises.*Promise\.all/)
    for (const promise of [Promise.resolve(), runInNewContext('Promise.resolve()') as unknown])
      expect(await collectWarningsFor(call, [promise])).toEqual(
        method === 'onStartedLeading' ? [] : [warning],
      )
  })

  test('does not warn of rows, a client, a Subject, a stream or an iterator', async () => {
    for (const result of FINISHED_RESULTS)
      expect(await collectWarningsFor(call, result)).toEqual([])
  })
})

test('an Observable is recognized by the symbol of a polyfill too', async () => {
  const observable = Symbol('observable')
  Reflect.set(Symbol, 'observable', observable)
  onTestFinished(() => void Reflect.deleteProperty(Symbol, 'observable'))
  expect(await collectWarningsFor(METHODS['run']!, { [observable]() {} })).toHaveLength(1)
})

test('a guard refuses a generator function before it connects', async () => {
  const holder = { prefix: '', name: 'a', fencingToken: 1n }
  const transaction = postgresGuard(new pg.Pool()).transaction(holder, generateAsync)
  await expect(transaction).rejects.toMatchObject(REFUSAL)
})

test('a result that cannot be inspected is returned, and its lock is released', async () => {
  const { locks, isFree } = createWorld()
  expect((await locks.run('a', () => [revoked.proxy])).length).toBe(1)
  expect(await isFree('a')).toBe(true)
})

test('a function may return a stream or an iterator', async () => {
  const warnings = collectWarnings()
  const { locks } = createWorld()
  for (const result of [Readable.from([1]), new ReadableStream(), generate(), null])
    expect(await locks.run('a', () => result)).toBe(result)
  expect(warnings).toEqual([])
})
