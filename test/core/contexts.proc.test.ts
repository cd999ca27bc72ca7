/** Async contexts on real servers, whose connections serve many requests. */

import { AsyncLocalStorage } from 'node:async_hooks'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { expect, onTestFinished, test } from 'vitest'
import { connect, type Locks, subscribe } from '../../src/index.ts'
import { BACKEND_SERVERS } from '../harness/helpers/backend-servers.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { DAILY } from '../harness/helpers/jobs.ts'

setFlagsFromString('--expose-gc')
const collectGarbage = runInNewContext('gc') as () => void

const requestContext = new AsyncLocalStorage<{ readonly id: string }>()

test.for(BACKEND_SERVERS)(
  '%s: events run in the context of their request, and the client retains none',
  async ([, start]) => {
    const { url } = closeAfterTest(await start())
    const stores: WeakRef<{ readonly id: string }>[] = []
    const handleRequest = async (id: string, work: () => unknown): Promise<void> => {
      const store = { id }
      stores.push(new WeakRef(store))
      await requestContext.run(store, work)
    }
    const logged = new Map<string, string | undefined>()
    const expected = new Map<string, string>()
    for (const event of ['holdfast:acquire', 'holdfast:release'] as const)
      onTestFinished(
        subscribe(event, ({ lockName, fencingToken }) => {
          logged.set(`${event} ${lockName} ${fencingToken}`, requestContext.getStore()?.id)
        }),
      )

    let locks!: Locks
    await handleRequest('connect', () => (locks = connect(url, { handleSignals: true })))
    closeAfterTest(locks)
    // More than one batch, so that a caller also flushes the dispatcher synchronously.
    const orders = Array.from({ length: 40 }, (_, index) => `order ${index}`)
    await Promise.all(
      orders.map((id, index) =>
        handleRequest(id, () =>
          locks.run(`order:${index % 10}`, ({ name, fencingToken }) => {
            expected.set(`holdfast:acquire ${name} ${fencingToken}`, id)
            expected.set(`holdfast:release ${name} ${fencingToken}`, id)
          }),
        ),
      ),
    )
    expect(logged).toEqual(expected)

    await handleRequest('lead', () => locks.election('leader').run(() => {}))
    await handleRequest('observe', async () => {
      const leaders = locks.election('leader').observe()
      await leaders.next()
      await leaders.return?.()
    })
    await handleRequest('job', () => locks.job('report', DAILY, () => {}).run())
    // Renewals and data-loss checks continue for this lease, which belongs to no request.
    await locks.acquire('kept')
    await handleRequest('timeout', () => locks.acquire('kept', { wait: 200 }).catch(() => {}))
    await handleRequest('list', async () => {
      for await (const lock of locks.admin.list()) void lock
    })

    const findRetained = (): string[] => {
      collectGarbage()
      return stores.flatMap((store) => store.deref()?.id ?? [])
    }
    await expect.poll(findRetained, { interval: 200, timeout: 10_000 }).toEqual([])
  },
)

test('a released lease does not retain the context of its request', async () => {
  const locks = closeAfterTest(connect('memory:'))
  const store = new WeakRef({ id: 'request' })
  const lease = await requestContext.run(store.deref()!, () => locks.acquire('a'))
  await lease.release()
  const isRetained = (): boolean => {
    collectGarbage()
    return store.deref() !== undefined
  }
  await expect.poll(isRetained, { timeout: 10_000 }).toBe(false)
  expect(lease.state).toBe('released')
})
