import { expect, test, vi } from 'vitest'
import * as entryPoint from '../../src/entry-points/store.ts'
import * as main from '../../src/index.ts'
import { memoryBackend } from '../../src/testing/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'

const { connect, createBackend } = entryPoint

function createMinimalStore(): entryPoint.Store {
  const { list: _, close: __, ...store } = new StoreFixture().createStore()
  return store
}

test('holdfast/store has the values of holdfast, and those for writing a store', () => {
  const own = ['BackendError', 'classifyError', 'createBackend', 'createConnect', 'createWatch']
  const expected = [...Object.keys(main), ...own]
  expect(Object.keys(entryPoint).sort()).toEqual(expected.sort())
})

test('connect takes a store without list and close, a backend, and memory:', async () => {
  const backends = [createBackend(createMinimalStore()), memoryBackend(), 'memory:'] as const
  for (const target of [createMinimalStore(), ...backends]) {
    const locks = connect(target, { prefix: 'shop:' })
    expect(await locks.run('a', () => 'ran')).toBe('ran')
    await locks.close()
  }
})

test('closing the client closes its store', async () => {
  const close = vi.fn<() => Promise<void>>(async () => {})
  await connect({ ...createMinimalStore(), close }).close()
  expect(close).toHaveBeenCalledOnce()
})

test('without list, a listing fails with the next step, and an inspection works', async () => {
  const locks = closeAfterTest(connect(createMinimalStore()))
  await locks.acquire('a')
  const error = { code: 'INVALID_CONFIG', message: expect.stringContaining('add list() to the') }
  await expect(Array.fromAsync(locks.admin.list())).rejects.toMatchObject(error)
  await expect(Array.fromAsync(locks.admin.listJobs())).rejects.toMatchObject(error)
  expect((await locks.admin.inspect('a'))?.holders).toHaveLength(1)
})

test.each([
  ['redis://me:SECRET@host', "import connect from 'holdfast/redis'"],
  ['file:', "import connect from 'holdfast/file'"],
  ['dynamodb://me:SECRET@host', 'pass a Store'],
])('connect rejects %s with the advice: %s', (url, advice) => {
  const message = expect.stringContaining(advice)
  expect(() => connect(url as never)).toThrow(
    expect.objectContaining({ code: 'INVALID_CONFIG', message }),
  )
  expect(() => connect(url as never)).not.toThrow('SECRET')
})

test('connect names the method that a store lacks', () => {
  expect(() => connect({ read() {} } as never)).toThrow('has no compareAndSet; pass a Store')
})

test.each(['maxClockSkewMs', 'minPollIntervalMs'])('%s must be a duration', (name) => {
  const error = expect.objectContaining({
    code: 'INVALID_ARGUMENT',
    message: expect.stringContaining(`the store's ${name} is`),
  })
  for (const value of [-1, Number.NaN, Infinity, 1e12, '1000', null])
    expect(() => connect({ ...createMinimalStore(), [name]: value })).toThrow(error)
})

test("createConnect takes the store's URLs, and names the store's module in errors", async () => {
  const fromUrl = vi.fn<(url: string) => entryPoint.Store>(createMinimalStore)
  const connectKv = entryPoint.createConnect({ scheme: 'kv', importName: 'holdfast-kv', fromUrl })
  expect(await closeAfterTest(connectKv(' "kv://host" ')).run('a', () => 'ran')).toBe('ran')
  expect(fromUrl.mock.calls).toEqual([['kv://host']])
  expect(() => connectKv('redis://host')).toThrow('holdfast-kv got a URL that starts with redis:')
  expect(() => connectKv('other://host')).toThrow('expected one of: memory:, kv:')
})

test("a write's deleteAt is a day after its ttlMs, by the store's clock", async () => {
  const nowMs = Date.UTC(2040, 0)
  const compareAndSet = vi.fn<entryPoint.Store['compareAndSet']>(async () => true)
  const read = async () => ({ version: '', value: '', ...compareAndSet.mock.lastCall?.[0], nowMs })
  const locks = closeAfterTest(connect({ kind: 'kv', read, compareAndSet }))
  await locks.acquire('a', { detached: true, ttl: '30d' })
  expect(compareAndSet.mock.lastCall?.[0].deleteAt).toBe(nowMs + 31 * 86_400_000)
})
