/** The example store on Durable Objects. The conformance suite itself runs inside a Worker. */

import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import type { ReadResult, WriteRequest } from '../../src/store/store.ts'
import { readPage } from '../../tools/docs/pages.ts'
import { CASES } from '../harness/helpers/conformance/suite.ts'
import { Workerd } from '../harness/servers/workerd.ts'

const DAY_MS = 24 * 60 * 60 * 1000

/** Calls the function that the request's body names, and replies with its result. */
const WORKER = `
  import { connect, createBackend } from 'holdfast/store'
  import { conformance } from 'holdfast/testing'
  import { LockObject, createDurableObjectStore } from './store.ts'

  export class TestObject extends LockObject {
    getAlarm() { return this.ctx.storage.getAlarm() }
    setAlarm(time) { return this.ctx.storage.setAlarm(time) }
  }

  const createFunctions = (namespace, store = createDurableObjectStore(namespace)) => ({
    ...store,
    getAlarm: (name) => namespace.getByName(name).getAlarm(),
    setAlarm: (name, time) => namespace.getByName(name).setAlarm(time),
    runCase: (name, ttlMs) =>
      conformance(async () => ({
        createBackend: () => createBackend(store),
        advance: (ms) => scheduler.wait(ms),
        async teardown() {},
      }), { ttlMs }).find((testCase) => testCase.name === name).run(),
    async recordCalls() {
      const calls = []
      const record = (method) => (argument) => (calls.push(method), store[method](argument))
      const locks = connect({ ...store, read: record('read'), compareAndSet: record('compareAndSet') })
      await locks.run('counted', () => {})
      await locks.close()
      return calls
    },
  })

  export default {
    async fetch(request, env) {
      const [name, ...args] = await request.json()
      try {
        return Response.json({ result: await createFunctions(env.LOCKS)[name](...args) })
      } catch (error) {
        return Response.json({ error: error.stack })
      }
    },
  }`

describe.skipIf(Workerd.isMissing())('durable objects', { concurrent: true }, () => {
  let worker: Workerd
  beforeAll(async () => {
    worker = await Workerd.start({
      config: {
        main: 'index.js',
        compatibility_date: '2026-08-04',
        durable_objects: { bindings: [{ name: 'LOCKS', class_name: 'TestObject' }] },
      },
      files: {
        'index.js': WORKER,
        'store.ts': readPage('examples/workers/durable-object-store.ts'),
      },
    })
  })
  afterAll(async () => {
    await worker.end()
    // tools/test/matrix.mjs records these lines.
    for (const [note] of worker.output.matchAll(/RETRIED .*/g)) console.warn(`${note} (in workerd)`)
  })

  async function call<T>(name: string, ...args: unknown[]): Promise<T> {
    const body = JSON.stringify([name, ...args])
    const reply = await fetch(worker.url, { method: 'POST', body })
    const { result, error } = (await reply.json()) as { result: T; error?: string }
    if (error !== undefined) throw new Error(error)
    return result
  }
  const read = (name: string): Promise<ReadResult> => call('read', name)
  function write(name: string, fields: Partial<WriteRequest>): Promise<boolean> {
    const deleteAt = Date.now() + DAY_MS
    const request = { name, expectedVersion: '', version: '1', value: 'queue', deleteAt }
    return call('compareAndSet', { ...request, ...fields })
  }

  // Each kind of case runs apart, because those that never wait would delay the others.
  describe.for([
    ['nothing', 60_000],
    ['an event', 8000],
    ['time', 4000],
  ] as const)('waiting for %s', { concurrent: false }, ([kind, ttlMs]) => {
    const names = CASES.filter(({ waitsFor }) => waitsFor === kind).map(({ name }) => name)
    test.concurrent.for(names)('%s', async (name, context) => {
      if ((await call('runCase', name, ttlMs)) === 'skipped') context.skip()
    })
  })

  test('a write after its deadline is rejected', async () => {
    await write('deadline', {})
    const update = { expectedVersion: '1', version: '2' }
    expect(await write('deadline', { ...update, deadlineAt: 0 })).toBe(false)
    expect(await write('deadline', { ...update, deadlineAt: Date.now() + DAY_MS })).toBe(true)
  })

  test('an alarm deletes a document at its deleteAt', async ({ expect }) => {
    expect(await write('idle', { deleteAt: Date.now() + 100 })).toBe(true)
    await expect.poll(() => read('idle')).toMatchObject({ version: '', value: '' })
    await expect.poll(() => call('getAlarm', 'idle')).toBeNull()
  })

  test('an early alarm keeps a lease of 30 days, and is set again', async ({ expect }) => {
    const { nowMs } = await read('detached')
    await write('detached', { deleteAt: nowMs + 31 * DAY_MS })
    const deleteAt = await call<number>('getAlarm', 'detached')
    expect(deleteAt).toBeGreaterThanOrEqual(nowMs + 31 * DAY_MS)
    await call('setAlarm', 'detached', nowMs)
    await expect.poll(() => call('getAlarm', 'detached')).toBe(deleteAt)
    expect(await read('detached')).toMatchObject({ version: '1' })
  })

  test('an uncontended lock takes the three requests that the page states', async () => {
    expect(await call('recordCalls')).toEqual(['read', 'compareAndSet', 'compareAndSet'])
  })
})
