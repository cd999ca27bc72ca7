/** How a waiter learns of a change: by polling the store, or by watching it. */
import { expect, test } from 'vitest'
import { Scene } from './helpers.ts'

test('a waiter reads 50 times a second at first, and twice a second while the same holder stays', async () => {
  const scene = new Scene()
  let reads = 0
  const waiter = scene.process({}, (store) => ({
    read: (name) => {
      reads += 1
      return store.read(name)
    },
  }))
  const long = { ttlMs: 3_600_000, waiterTtlMs: 3_600_000, blocking: true }
  const [holder, entry] = [scene.entry(long), scene.entry(long)]
  const process = scene.process()
  await scene.join(process, holder)
  expect(await scene.join(waiter, entry)).toMatchObject({ status: 'waiting' })
  const readsWithin = async (ms: number): Promise<number> => {
    const before = reads
    await scene.time.advance(ms)
    return reads - before
  }
  expect(await readsWithin(1000)).toBeGreaterThan(40)
  await readsWithin(60_000)
  expect(await readsWithin(10_000)).toBeLessThan(25)
  let isTold = false
  waiter.subscribe(() => (isTold = true))
  await scene.leave(process, holder)
  await scene.time.advance(500)
  expect(isTold).toBe(true)
})

test('the first waiter behind a hundred holders listens to the store, and the one behind a hundred waiters does not', async () => {
  const scene = new Scene()
  const listening: string[] = []
  const wait = async (name: string, capacity: number): Promise<void> => {
    const before = scene.process()
    const permit = { name, capacity, weight: 1, blocking: true }
    for (let count = 0; count < 100; count += 1) await scene.join(before, scene.entry(permit))
    const waiter = scene.process({}, () => ({
      watch: () => {
        listening.push(name)
        return () => {}
      },
    }))
    expect(await scene.join(waiter, scene.entry(permit))).toMatchObject({ status: 'waiting' })
  }
  await wait('holders', 100)
  await wait('waiters', 1)
  expect(listening).toEqual(['holders'])
})

test('a waiter hears of a release that comes while its process reads an older document', async () => {
  const scene = new Scene()
  const waiter = scene.process({ watches: true }, (store) => ({
    read: async (name) => {
      const found = await store.read(name)
      return new Promise((resolve) => void scene.clock.after(10, () => resolve(found)))
    },
  }))
  const long = { ttlMs: 60_000, waiterTtlMs: 60_000, blocking: true }
  const [process, holder] = [scene.process(), scene.entry(long)]
  await scene.join(process, holder)
  expect(await scene.join(waiter, scene.entry(long))).toMatchObject({ status: 'waiting' })
  await scene.time.advance(100)
  let isTold = false
  waiter.subscribe(() => (isTold = true))
  const other = scene.ask(waiter)
  await scene.time.advance(5)
  await scene.leave(process, holder)
  await scene.time.advance(100)
  expect(await other).toMatchObject({ status: 'rejected' })
  expect(isTold).toBe(true)
})

test('a waiter hears at once that somebody has deleted the document', async () => {
  const scene = new Scene()
  const waiter = scene.process({}, () => ({
    readSummary: async (name) => scene.documents.all.get(name)?.summary ?? '',
  }))
  const long = { ttlMs: 60_000, waiterTtlMs: 60_000, blocking: true }
  await scene.join(scene.process(), scene.entry(long))
  await scene.join(waiter, scene.entry(long))
  let isTold = false
  waiter.subscribe(() => (isTold = true))
  await scene.time.advance(1000)
  expect(isTold).toBe(false)
  scene.documents.all.clear()
  await scene.time.advance(1000)
  expect(isTold).toBe(true)
})
