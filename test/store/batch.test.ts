import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import type { Command } from '../../src/contract.ts'
import { BackendError } from '../../src/errors/errors.ts'
import { type BatchTransport, MAX_BATCH_SIZE, RequestBatcher } from '../../src/store/batch.ts'
import { decodeQueue } from '../../src/store/codec.ts'
import type { WriteRequest } from '../../src/store/store.ts'
import { SimulatedTime } from '../../src/testing/simulated.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'

/** A batcher with one slot, whose writes stay in flight until the test replies. */
function setUp(): {
  time: SimulatedTime
  batcher: RequestBatcher
  sent: { names: string; reply: (...results: boolean[]) => void }[]
  write: (name: string, overrides?: Partial<WriteRequest>) => Promise<boolean>
} {
  const time = new SimulatedTime()
  const sent: ReturnType<typeof setUp>['sent'] = []
  const send = (requests: readonly WriteRequest[]): Promise<boolean[]> =>
    new Promise((resolve) => {
      const names = requests.map(({ name }) => name).join(' ')
      sent.push({ names, reply: (...results) => resolve(results) })
    })
  const unexpected = (): never => expect.unreachable()
  const batcher = new RequestBatcher(
    {
      maxInFlight: 1,
      read: unexpected,
      readMany: unexpected,
      compareAndSet: async (request) => (await send([request]))[0]!,
      compareAndSetMany: send,
    },
    time.runtime(),
  )
  const base = { expectedVersion: '1', version: '2', value: '', summary: '', ttlMs: 0, deleteAt: 0 }
  return {
    time,
    batcher,
    sent,
    write: (name, overrides) => batcher.compareAndSet({ ...base, name, ...overrides }),
  }
}

test('a lone write is sent at once, and those behind it share the next request, sorted', async () => {
  const { time, sent, write } = setUp()
  for (const name of ['a', 'c', 'b']) {
    void write(name)
    await time.advance(0)
  }
  expect(sent.map(({ names }) => names)).toEqual(['a'])
  sent[0]!.reply(true)
  await time.advance(0)
  expect(sent.map(({ names }) => names)).toEqual(['a', 'b c'])
})

test('a request without a reply does not keep its slot', async () => {
  const { time, sent, write } = setUp()
  void write('blocked')
  await time.advance(0)
  void write('a')
  await time.advance(1000)
  expect(sent.map(({ names }) => names)).toEqual(['blocked', 'a'])
})

test('a batch has one kind of write, each name once, and no long document', async () => {
  const { time, sent, write } = setUp()
  for (const name of ['a', 'a', 'b']) void write(name)
  void write('new', { expectedVersion: '' })
  void write('long', { value: 'x'.repeat(100_000) })
  await time.advance(1000)
  expect(sent.map(({ names }) => names)).toEqual(['long', 'a b', 'a', 'new'])
})

test('the size of a batch is limited', async () => {
  const { time, sent, write } = setUp()
  for (let index = 0; index < MAX_BATCH_SIZE + 2; index += 1) void write(`${index}`)
  await time.advance(1000)
  expect(sent.map(({ names }) => names.split(' ').length)).toEqual([MAX_BATCH_SIZE, 2])
})

test('a rejected name is written alone until a write succeeds', async () => {
  const { time, sent, write } = setUp()
  const writeAll = async (...replies: boolean[][]): Promise<string[]> => {
    for (const name of ['a', 'b', 'c']) void write(name)
    await time.advance(0)
    const requests = sent.splice(0)
    for (const [index, { reply }] of requests.entries()) reply(...(replies[index] ?? []))
    await time.advance(0)
    return requests.map(({ names }) => names)
  }
  expect(await writeAll([true, false, true])).toEqual(['a b c'])
  expect(await writeAll([false], [true, true])).toEqual(['b', 'a c'])
  expect(await writeAll([true], [true, true])).toEqual(['b', 'a c'])
  expect(await writeAll()).toEqual(['a b c'])
})

test('a queued write that was rejected is never sent', async () => {
  const { time, batcher, sent, write } = setUp()
  const result = write('a').catch(String)
  batcher.rejectQueued(new Error('reset'))
  await time.advance(1000)
  expect([await result, sent]).toEqual(['Error: reset', []])
})

const ttlMs = fc.integer({ min: 100, max: 5000 })
const commandArbitrary = fc
  .record({
    op: fc.constantFrom('acquire', 'acquire', 'renew', 'release'),
    name: fc.constantFrom('a', 'b', 'c'),
    owner: fc.nat(3),
    terms: fc.record({
      weight: fc.integer({ min: 1, max: 3 }),
      ttlMs,
      waiterTtlMs: ttlMs,
      blocking: fc.boolean(),
      metadata: fc.string(),
    }),
    retainMs: fc.oneof(fc.constant(0), ttlMs),
    tombstone: fc.boolean(),
  })
  .map(({ op, name, owner, terms, retainMs, tombstone }): Command => {
    const ref = { name, ownerToken: `${name} ${owner}` }
    if (op === 'acquire') return { op, request: { ...ref, ...terms, capacity: 3 } }
    return op === 'renew' ? { op, ref, ttlMs: terms.ttlMs } : { op, ref, retainMs, tombstone }
  })

test('a batch of commands returns and stores the same as those commands one by one', () => {
  async function run(batches: readonly Command[][], hasBatches: boolean): Promise<unknown[]> {
    const fixture = new StoreFixture()
    // A write that skips its read estimates the time, so its leases would differ.
    const backend = fixture.createBackend({ hasBatches }, () => ({ checksDeadline: false }))
    const trace: unknown[] = []
    for (const batch of batches) {
      for (const commands of hasBatches ? [batch] : batch.map((command) => [command]))
        trace.push(...(await Promise.all(backend.execute(commands))))
      const documents = [...fixture.documents.byName].map(([name, { value, summary }]) => {
        const { table, endsAt } = decodeQueue(value, 0, name)!
        return [name, { table, endsAt, summary }]
      })
      trace.push(Object.fromEntries(documents))
      await fixture.time.advance(300)
    }
    await backend.close()
    return trace
  }
  const batches = fc.array(fc.array(commandArbitrary, { minLength: 4 }), {
    minLength: 2,
    maxLength: 5,
  })
  return fc.assert(
    fc.property(batches, async (drawn) => {
      expect(await run(drawn, true)).toEqual(await run(drawn, false))
    }),
    { numRuns: 50 },
  )
})

test.for([
  ['readMany', 'PERMISSION_DENIED', 'held'],
  ['compareAndSetMany', 'UNKNOWN', 'held'],
  ['readMany', 'UNAVAILABLE', 'UNAVAILABLE'],
  ['compareAndSetMany', 'UNAVAILABLE', 'UNAVAILABLE'],
] as const)('if %s fails with %s, its commands end as %s', async ([method, code, outcome]) => {
  const fixture = new StoreFixture()
  let failureCount = 0
  const backend = fixture.createBackend({}, (store) => {
    const transport: BatchTransport = {
      ...store,
      maxInFlight: 1,
      // A transport may decline a batch, whose requests are then sent one by one.
      readMany: async (names) =>
        method === 'readMany' ? undefined : Promise.all(names.map((name) => store.read(name))),
      compareAndSetMany: async () => undefined,
      [method]: () => ((failureCount += 1), Promise.reject(new BackendError(code, 'refused'))),
    }
    const batcher = new RequestBatcher(transport, fixture.clock)
    return {
      read: (name) => batcher.read(name),
      compareAndSet: (each) => batcher.compareAndSet(each),
    }
  })
  const acquire = (name: string) =>
    fixture.acquire(backend, fixture.createRequest({ name })).then(
      ({ status }) => status,
      (error: BackendError) => error.code,
    )
  for (const [index, pauseMs] of [0, 0, 61_000].entries()) {
    await fixture.time.advance(pauseMs)
    expect(await Promise.all([`a${index}`, `b${index}`].map(acquire))).toEqual([outcome, outcome])
  }
  // After an error that batching may have caused, the requests go alone for a minute.
  expect(failureCount).toBe(outcome === 'held' ? 2 : 3)
})
