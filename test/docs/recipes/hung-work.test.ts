/** Runs examples with their own options on simulated time. Their work hangs, and ignores its signal. */

import { expect, test, vi } from 'vitest'
import { connect, type ConnectOptions, httpStatus, LeaseLostError } from '../../../src/index.ts'
import { memoryBackend, simulatedTime } from '../../../src/testing/index.ts'
import { readRecipe, readRecipeOrSnippet } from './helpers/recipe.ts'
import { createPoolClass, getOutcome, startReplica } from './helpers/replica.ts'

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
function createServer(handle: (request: object, response: object) => unknown) {
  const request = { params: { id: '7', item: '7' }, headers: { 'x-user': '7' } }
  const response = { writeHead: () => response, end() {} }
  return {
    listening: true,
    use() {},
    addHook() {},
    setErrorHandler() {},
    post: (_path: string, handler: typeof handle) => (handle = handler),
    listen: () => void getOutcome(Promise.resolve(handle(request, response))),
  }
}

test.each([
  ['concurrency-limit', 'askInTurn()'],
  ['fail-open.ts', "withOptionalLock('prices', work)"],
  ['idempotent-payments.ts', ''],
  ['load-shedding.ts', ''],
  ['one-request-per-user.ts', ''],
  ['renew-on-progress.ts', 'importAll([1])'],
  ['transfer.ts', 'transfer(1, 2, 100)'],
  ['payment-handler', "handlePayment('7')"],
  ['express-route', ''],
  ['fastify-route', ''],
  ['nextjs-route', "POST({}, { params: { id: '7' } })"],
  ['nextjs-client', "locks.run('order:7', work)"],
])('%s frees the lock of a hung call', async (source, call) => {
  const { time, connect } = simulate()
  const work = vi.fn<typeof hang>(hang)
  const workNames = ['work', 'ask', 'charge', 'pay', 'readBalance', 'saveBatch', 'sellOne']
  const code = `${readRecipeOrSnippet(source)}\nreturn ${call};`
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
    Redis: Object,
    postgresGuard: () => ({ transaction: () => ({ rows: [{ cents: 100 }] }) }),
    Pool: createPoolClass(),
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
    startReplica<'prices'>(readRecipe('cache-stampede.ts'), {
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
