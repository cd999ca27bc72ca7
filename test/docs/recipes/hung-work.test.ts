/** Runs examples with their own options on simulated time. Their work hangs, and ignores its signal. */

import { expect, test, vi } from 'vitest'
import { connect, type ConnectOptions, httpStatus, LeaseLostError } from '../../../src/index.ts'
import { memoryBackend, simulatedTime } from '../../../src/testing/index.ts'
import { findExample } from './helpers/locked-call.ts'
import { getOutcome, readRecipe, startReplica } from './helpers/replica.ts'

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
  ['recipes/concurrency-limit', 'askInTurn', 'askInTurn()'],
  ['recipes/fail-open', 'withOptionalLock', "withOptionalLock('prices', work)"],
  ['recipes/idempotent-payments', 'charge', ''],
  ['recipes/load-shedding', 'sellOne', ''],
  ['recipes/one-request-per-user', 'x-user', ''],
  ['recipes/renew-on-progress', 'importAll', 'importAll([1])'],
  ['recipes/transfer-between-accounts', 'lockBoth', 'transfer(1, 2, 100)'],
  ['frameworks', 'handlePayment', "handlePayment('7')"],
  ['frameworks', 'express()', ''],
  ['frameworks', 'Fastify()', ''],
  ['frameworks', 'receipt', "POST({}, { params: { id: '7' } })"],
  ['frameworks', 'kept.locks', "locks.run('order:7', work)"],
])('%s frees the lock of a hung call (%s)', async (page, phrase, call) => {
  const { time, connect } = simulate()
  const work = vi.fn<typeof hang>(hang)
  const workNames = ['work', 'ask', 'charge', 'pay', 'readBalance', 'saveBatch', 'sellOne']
  const code = `${findExample(`docs/${page}.md`, phrase)}\nreturn ${call};`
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
    startReplica<'prices'>(readRecipe('makePrices'), {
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
