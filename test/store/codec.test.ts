/** Documents that are corrupt, or that another version has written. */

import { expect, test } from 'vitest'
import type { Store } from '../../src/store/index.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'

/** JSON can produce an object that no operator can convert to a string or a number. */
const UNCONVERTIBLE = { toString: 1 }

/** Yields a copy of `value` for each of its numbers and strings, with that one replaced. */
function* replaceEachScalar(value: unknown, path = ''): Generator<[string, unknown]> {
  if (typeof value === 'number' || typeof value === 'string') yield [path, UNCONVERTIBLE]
  if (typeof value !== 'object' || value === null) return
  for (const [key, child] of Object.entries(value))
    for (const [childPath, copy] of replaceEachScalar(child, `${path}.${key}`))
      yield [childPath, Object.assign(structuredClone(value), { [key]: copy })]
}

async function createBusyLock(): Promise<StoreFixture> {
  const fixture = new StoreFixture()
  const backend = fixture.createBackend()
  for (const blocking of [false, true, true])
    await fixture.acquire(
      backend,
      fixture.createRequest({ blocking, claimTimeoutMs: 1500, metadata: '{}' }),
    )
  const ref = fixture.createRequest()
  await fixture.runUntilSettled(
    backend.execute([{ op: 'release', ref, retainMs: 0, tombstone: true }])[0]!,
  )
  return fixture
}

test('a field of the wrong type makes a document corrupt, and nothing overwrites it', async () => {
  const fixture = await createBusyLock()
  const original = fixture.documents.byName.get('a')!
  const copies = [...replaceEachScalar(JSON.parse(original.value))]
  expect(copies.map(([path]) => path)).toEqual(
    expect.arrayContaining(['.schedule.writtenAt', '.table.tombstones.0.expiresAt']),
  )
  for (const [path, copy] of copies) {
    const document = { ...original, value: JSON.stringify(copy) }
    fixture.documents.byName.set('a', document)
    await expect(fixture.acquire(fixture.createBackend()), path).rejects.toMatchObject({
      code: 'STORE_CORRUPT',
    })
    expect(fixture.documents.byName.get('a')).toBe(document)
  }
})

test('a client that reads a corrupt document after a write conflict works again after the repair', async () => {
  const fixture = await createBusyLock()
  const original = fixture.documents.byName.get('a')!
  const value = original.value.replace(/"writtenAt":\d+/, '"writtenAt":{"toString":1}')
  let isFirstWrite = true
  const backend = fixture.createBackend({}, (store) => ({
    compareAndSet(request) {
      if (isFirstWrite) fixture.documents.byName.set('a', { ...original, version: 'other', value })
      isFirstWrite = false
      return store.compareAndSet(request)
    },
  }))
  await expect(
    fixture.acquire(backend, fixture.createRequest({ blocking: true })),
  ).rejects.toBeDefined()
  fixture.documents.byName.delete('a')
  expect(await fixture.acquire(backend)).toMatchObject({ status: 'held' })
})

test.each<[string, Partial<Store>]>([
  ['a version', { read: async () => ({ version: UNCONVERTIBLE as never, value: '', nowMs: 1 }) }],
  ['a time', { read: async () => ({ version: '', value: '', nowMs: UNCONVERTIBLE as never }) }],
])('a read without %s fails the command, and says what is missing', async (_, store) => {
  const fixture = new StoreFixture()
  await expect(fixture.acquire(fixture.createBackend({}, () => store))).rejects.toThrow(
    'a read needs a string',
  )
})

test('a listed name that is not a string is rejected', async () => {
  const fixture = new StoreFixture()
  async function* list() {
    yield [UNCONVERTIBLE as never]
  }
  const pages = Array.fromAsync(fixture.createBackend({}, () => ({ list })).list(['lock:']))
  await expect(fixture.runUntilSettled(pages)).rejects.toThrow('list of lock names is invalid')
})

test('a client rejects a document in a newer format, and leaves it unchanged', async () => {
  const fixture = new StoreFixture()
  const document = {
    version: 'v',
    value: '{"format":2,"table":{"queues":[{"order":[7,9]}]}}',
    summary: '',
  }
  fixture.documents.byName.set('a', document)
  await expect(fixture.acquire(fixture.createBackend())).rejects.toMatchObject({
    code: 'INCOMPATIBLE_VERSION',
    message: expect.stringContaining("memory-store: the document for 'a' has format 2"),
  })
  expect(fixture.documents.byName.get('a')).toBe(document)
  fixture.documents.byName.set('a', { version: 'v', value: 'hello', summary: '' })
  await expect(fixture.acquire(fixture.createBackend())).rejects.toMatchObject({
    code: 'STORE_CORRUPT',
  })
})

test('a document in another format is replaced if all its requests expired long ago', async () => {
  const fixture = new StoreFixture()
  const first = fixture.createRequest()
  await fixture.acquire(fixture.createBackend(), first)
  const { value, ...rest } = fixture.documents.byName.get('a')!
  fixture.documents.byName.set('a', {
    ...rest,
    value: JSON.stringify({ ...(JSON.parse(value) as object), format: 7 }),
  })
  await fixture.time.advance(first.ttlMs + 1)
  await expect(fixture.acquire(fixture.createBackend())).rejects.toMatchObject({
    code: 'INCOMPATIBLE_VERSION',
  })
  await fixture.time.advance(3_600_000)
  expect(await fixture.acquire(fixture.createBackend())).toMatchObject({ status: 'held' })
})

test('a write preserves the fields that a newer version has added', async () => {
  const fixture = new StoreFixture()
  await fixture.acquire(fixture.createBackend())
  const document = fixture.documents.byName.get('a')!
  const extended = JSON.stringify({ ...(JSON.parse(document.value) as object), season: 'spring' })
  fixture.documents.byName.set('a', { ...document, value: extended })
  await fixture.acquire(fixture.createBackend(), fixture.createRequest({ blocking: true }))
  expect(JSON.parse(fixture.documents.byName.get('a')!.value)).toMatchObject({ season: 'spring' })
})

test('inspecting a long queue writes nothing', async () => {
  const fixture = new StoreFixture()
  const holder = fixture.createBackend()
  const requests = ['x', undefined, 'y', 'y'].map((metadata) =>
    fixture.createRequest({ blocking: true, ...(metadata && { metadata }) }),
  )
  for (const request of requests) await fixture.acquire(holder, request)
  await fixture.release(holder, requests[0]!)
  const reader = fixture.createBackend({}, () => ({
    compareAndSet: () => Promise.reject(new Error('a write')),
  }))
  const snapshot = await fixture.runUntilSettled(
    reader.execute([{ op: 'inspect', name: 'a' } as const])[0]!,
  )
  expect([...snapshot!.holders, ...snapshot!.waiters].map(({ metadata }) => metadata)).toEqual([
    undefined,
    'y',
    'y',
  ])
})
