/** Runs examples with their own options on simulated time. Their work hangs, and ignores its signal. */

import { expect, test, vi } from 'vitest'
import { connect, type ConnectOptions, httpStatus, LeaseLostError } from '../../../src/index.ts'
import { memoryBackend, simulatedTime } from '../../../src/testing/index.ts'
import { readSnippet } from '../../../tools/docs/pages.ts'
import { getOutcome, startReplica } from './helpers/replica.ts'
import { readAsJavaScript } from './helpers/run-module.ts'

const LIMIT_MS = 15 * 60_000
const hang = (): Promise<never> => new Promise(() => {})

function simulate() {
  const time = simulatedTime()
  const backend = memoryBackend({ clocks: time.runtime() })
  return {
    time,
    connect: (_target?: unknown, options?: ConnectOptions) =>
      connect(backend, { ...options, handleSignals: false, runtime: time.runtime() }),
  }
}

/** Stands in for Express, Fastify and `node:http`. `listen` handles one request. */
function createServer(handle: (request: object, response: object) => Promise<unknown>) {
  const request = { params: { id: '7', item: '7' }, headers: { 'x-user': '7' } }
  return {
    listening: true,
    use() {},
    addHook() {},
    setErrorHandler() {},
    post: (_path: string, handler: typeof handle) => (handle = handler),
    listen: () => void getOutcome(handle(request, {})),
  }
}

test.each([
  ['concurrency-limit', 'askInTurn()'],
  ['fail-open', "withOptionalLock('prices', work)"],
  ['idempotent-payment', ''],
  ['load-shedding', ''],
  ['one-request-per-user', ''],
  ['renew-on-progress', 'importAll([1])'],
  ['account-transfer', 'transfer(1, 2, 100)'],
  ['payment-handler', "handlePayment('7')"],
  ['express-route', ''],
  ['fastify-route', ''],
  ['nextjs-route', "POST({}, { params: { id: '7' } })"],
  ['nextjs-client', "locks.run('order:7', work)"],
])('%s frees the lock of a hung call', async (id, call) => {
  const { time, connect } = simulate()
  const work = vi.fn<typeof hang>(hang)
  const workNames = ['work', 'ask', 'charge', 'pay', 'readBalance', 'saveBatch', 'sellOne']
  const code = `${readAsJavaScript(id)}\nreturn ${call};`
  const scope = {
    ...Object.fromEntries(workNames.map((name) => [name, work])),
    connect,
    httpStatus,
    LeaseLostError,
    createServer,
    express: createServer,
    Fastify: createServer,
    globalThis: {},
    redisGuard: () => ({ get: work }),
    Redis: class {
      exists = () => false
    },
  }
  void getOutcome(startReplica(code, scope))
  const listLocks = () => time.runUntilSettled(Array.fromAsync(connect().admin.list()))

  await time.advance(10_000)
  expect(work).toHaveBeenCalledOnce()
  expect(await listLocks()).not.toEqual([])
  await time.advance(LIMIT_MS)
  expect(await listLocks()).toEqual([])
})

test('a cache aborts a hung call, and both replicas have prices again', async () => {
  const { time, connect } = simulate()
  const cache = Object.assign(new Map(), { on() {} })
  const makePrices = vi
    .fn<(signal: AbortSignal) => Promise<number>>(async () => 7)
    .mockImplementationOnce(hang)
  const start = () =>
    startReplica<'prices'>(readSnippet('cache-stampede'), {
      connect,
      createKeyv: () => cache,
      makePrices,
    })
  const replicas = [await start(), await start()]
  const askBoth = () =>
    time.runUntilSettled(Promise.all(replicas.map(({ prices }) => getOutcome(prices()))), 40_000)

  expect(await askBoth()).toEqual(['LEASE_LOST', 7])
  expect(makePrices.mock.calls[0]![0].aborted).toBe(true)
  expect(await askBoth()).toEqual([7, 7])
})
