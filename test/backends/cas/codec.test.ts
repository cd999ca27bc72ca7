/** Documents that another program has changed. */
import { expect, test } from 'vitest'
import type { Store } from '../../../src/backends/cas/index.ts'
import { Scene } from './helpers.ts'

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

async function createBusyLock(): Promise<Scene> {
  const scene = new Scene()
  const backend = scene.process()
  for (const blocking of [false, true, true])
    await scene.join(backend, scene.entry({ blocking, claimTimeoutMs: 1500, metadata: '{}' }))
  const ref = scene.entry()
  await scene.during(backend.execute([{ op: 'release', ref, retainMs: 0, tombstone: true }])[0]!)
  return scene
}

test('a field of the wrong type makes a document corrupt, and nothing overwrites it', async () => {
  const scene = await createBusyLock()
  const original = scene.documents.all.get('a')!
  const copies = [...replaceEachScalar(JSON.parse(original.value))]
  expect(copies.map(([path]) => path)).toEqual(
    expect.arrayContaining(['.schedule.writtenAt', '.table.tombstones.0.expiresAt']),
  )
  for (const [path, copy] of copies) {
    const document = { ...original, value: JSON.stringify(copy) }
    scene.documents.all.set('a', document)
    await expect(scene.join(scene.process()), path).rejects.toMatchObject({ code: 'STORE_CORRUPT' })
    expect(scene.documents.all.get('a')).toBe(document)
  }
})

test('a client that reads a corrupt document after a write conflict works again after the repair', async () => {
  const scene = await createBusyLock()
  const original = scene.documents.all.get('a')!
  const value = original.value.replace(/"writtenAt":\d+/, '"writtenAt":{"toString":1}')
  let isFirstWrite = true
  const backend = scene.process({}, (store) => ({
    compareAndSet(request) {
      if (isFirstWrite) scene.documents.all.set('a', { ...original, version: 'other', value })
      isFirstWrite = false
      return store.compareAndSet(request)
    },
  }))
  await expect(scene.join(backend, scene.entry({ blocking: true }))).rejects.toBeDefined()
  scene.documents.all.delete('a')
  expect(await scene.join(backend)).toMatchObject({ status: 'held' })
})

test.each<[string, Partial<Store>]>([
  ['a version', { read: async () => ({ version: UNCONVERTIBLE as never, value: '', nowMs: 1 }) }],
  ['a time', { read: async () => ({ version: '', value: '', nowMs: UNCONVERTIBLE as never }) }],
])('a read without %s fails the command, and says what is missing', async (_, store) => {
  const scene = new Scene()
  await expect(scene.join(scene.process({}, () => store))).rejects.toThrow('a read needs a string')
})

test('a listed name that is not a string is not sent back to the store', async () => {
  const scene = new Scene()
  const list = async (_: string, after: string) => (after === '' ? [UNCONVERTIBLE as never] : [])
  const pages = Array.fromAsync(scene.process({}, () => ({ list })).list(['lock:']))
  await expect(scene.during(pages)).rejects.toThrow('list of lock names is invalid')
})

test('a program refuses the document for a newer one, and changes nothing in it', async () => {
  const scene = new Scene()
  const document = {
    version: 'v',
    value: '{"format":2,"table":{"queues":[{"order":[7,9]}]}}',
    summary: '',
  }
  scene.documents.all.set('a', document)
  await expect(scene.join(scene.process())).rejects.toMatchObject({
    code: 'INCOMPATIBLE_VERSION',
    message: expect.stringContaining("memory-store: the document for 'a' has format 2"),
  })
  expect(scene.documents.all.get('a')).toBe(document)
  scene.documents.all.set('a', { version: 'v', value: 'hello', summary: '' })
  await expect(scene.join(scene.process())).rejects.toMatchObject({ code: 'STORE_CORRUPT' })
})

test('a document of another version is begun anew when all its entries have ended long ago', async () => {
  const scene = new Scene()
  const first = scene.entry()
  await scene.join(scene.process(), first)
  const { value, ...rest } = scene.documents.all.get('a')!
  scene.documents.all.set('a', {
    ...rest,
    value: JSON.stringify({ ...(JSON.parse(value) as object), format: 7 }),
  })
  await scene.time.advance(first.ttlMs + 1)
  await expect(scene.join(scene.process())).rejects.toMatchObject({ code: 'INCOMPATIBLE_VERSION' })
  await scene.time.advance(3_600_000)
  expect(await scene.join(scene.process())).toMatchObject({ status: 'held' })
})

test('the fields of a newer program stay in a document', async () => {
  const scene = new Scene()
  await scene.join(scene.process())
  const document = scene.documents.all.get('a')!
  const more = JSON.stringify({ ...(JSON.parse(document.value) as object), season: 'spring' })
  scene.documents.all.set('a', { ...document, value: more })
  await scene.join(scene.process(), scene.entry({ blocking: true }))
  expect(JSON.parse(scene.documents.all.get('a')!.value)).toMatchObject({ season: 'spring' })
})

test('whoever only reads a long queue writes nothing', async () => {
  const scene = new Scene()
  const holder = scene.process()
  const entries = ['x', undefined, 'y', 'y'].map((info) =>
    scene.entry({ blocking: true, ...(info && { metadata: info }) }),
  )
  for (const entry of entries) await scene.join(holder, entry)
  await scene.leave(holder, entries[0]!)
  const reader = scene.process({}, () => ({
    compareAndSet: () => Promise.reject(new Error('a write')),
  }))
  const view = await scene.during(reader.execute([{ op: 'inspect', name: 'a' } as const])[0]!)
  expect([...view!.holders, ...view!.waiters].map(({ metadata }) => metadata)).toEqual([
    undefined,
    'y',
    'y',
  ])
})
