/**
 * Runs the recipes on Redis and on local files, with the client for production. Two replicas
 * get 500 concurrent calls, on one name or on many, and their work throws or loses its lease.
 */

import { once } from 'node:events'
import { existsSync, readFileSync, renameSync, writeFileSync, mkdirSync } from 'node:fs'
import { createServer, type RequestListener } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { PGlite } from '@electric-sql/pglite'
import { createKeyv } from '@keyv/redis'
import { Queue, Worker } from 'bullmq'
import express from 'express'
import { Redis } from 'ioredis'
import { beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { redisGuard } from '../../../src/fencing/index.ts'
import { connect, httpStatus, LeaseLostError } from '../../../src/index.ts'
import { RECIPE_SERVER } from '../../../tools/docs/pages.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { Host } from '../../harness/helpers/host.ts'
import { PRODUCTION_OPTIONS } from '../../harness/helpers/production-options.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { readRecipe, readRecipeOrSnippet, readRecipeTable, replaceOnce } from './helpers/recipe.ts'
import {
  CALLER_COUNT,
  callConcurrently,
  createPoolClass,
  fail,
  revoke,
  startReplica,
} from './helpers/replica.ts'

const server = closeAfterFile(await RedisServer.start())
const database = closeAfterFile(new Redis(server.port))
const operator = closeAfterFile(connect(server.url))
beforeEach(() => database.flushall())

// A busy machine may need over 20 s for 500 handovers. slow-work.test.ts keeps the guide's `wait`.
const connectReplica = (target: string | Redis) =>
  closeAfterTest(connect(target, { ...PRODUCTION_OPTIONS, wait: '4m' }))
const openRedis = (): Redis => closeAfterTest(new Redis(server.port))

const start = <Name extends string = never>(source: string, scope: object) =>
  startReplica<Name>(
    readRecipeOrSnippet(source).replaceAll(RECIPE_SERVER, server.url),
    {
      connect: connectReplica,
      httpStatus,
      LeaseLostError,
      Redis: function () {
        return openRedis()
      },
      ...scope,
    },
    { HOLDFAST_URL: server.url, REDIS_URL: server.url },
  )

const startTwo = <Name extends string = never>(source: string, scope: object = {}) =>
  Promise.all([start<Name>(source, scope), start<Name>(source, scope)])

/** Serves a recipe's handler on a loopback port, and returns the URL. */
async function serve(handle: RequestListener): Promise<string> {
  const http = createServer({ keepAliveTimeout: 0 }, handle).listen(0, '127.0.0.1')
  onTestFinished(() => http.close().closeAllConnections())
  await once(http, 'listening')
  return `http://127.0.0.1:${(http.address() as AddressInfo).port}`
}

describe('a cache', () => {
  const startCaches = (makePrices: () => Promise<unknown>) =>
    startTwo<'prices'>('cache-stampede.ts', {
      createKeyv: (url: string) => closeAfterTest(createKeyv(url)),
      makePrices,
    })

  test.each([7, 0])('computes the value %i once, with a few commands', async (value) => {
    const makePrices = vi.fn<() => Promise<number>>(async () => value)
    const replicas = await startCaches(makePrices)
    const monitor = closeAfterTest(await database.monitor())
    const commands: string[] = []
    monitor.on('monitor', (_time, [command], source) => source === 'lua' || commands.push(command))
    expect(await callConcurrently(replicas, ({ prices }) => prices())).toEqual({
      [value]: CALLER_COUNT,
    })
    await database.echo('end')
    await expect.poll(() => commands).toContain('echo')
    expect(makePrices).toHaveBeenCalledTimes(1)
    expect(commands.length).toBeLessThan(100)
  })

  test('survives the loss of its connection', async () => {
    const own = closeAfterTest(await RedisServer.start())
    const { prices } = await start<'prices'>('cache-stampede.ts', {
      createKeyv: () => closeAfterTest(createKeyv(own.url)),
      makePrices: async () => 7,
    })
    await prices()
    await closeAfterTest(new Redis(own.port)).call('CLIENT', 'KILL', 'TYPE', 'normal')
    expect(await prices()).toBe(7)
  })

  test('calls a failing source once for each replica, and recovers', async () => {
    const makePrices = vi.fn<() => Promise<number>>(fail)
    const replicas = await startCaches(makePrices)
    expect(await callConcurrently(replicas, ({ prices }) => prices())).toEqual({
      broken: CALLER_COUNT,
    })
    expect(makePrices).toHaveBeenCalledTimes(2)
    makePrices.mockResolvedValue(7)
    expect(await replicas[0].prices()).toBe(7)
  })
})

test('a concurrency limit holds while some calls throw', async () => {
  let running = 0
  const replicas = await startTwo<'askInTurn'>('concurrency-limit', {
    async ask(index: number) {
      running += 1
      const isWithinLimit = running <= 2
      await database.ping()
      running -= 1
      return index < 100 ? fail() : isWithinLimit
    },
  })
  expect(await callConcurrently(replicas, ({ askInTurn }, index) => askInTurn(index))).toEqual({
    broken: 100,
    true: CALLER_COUNT - 100,
  })
})

describe('one request at a time', () => {
  const startServer = (createGuard: (redis: Redis) => object = redisGuard) =>
    new Promise<string>((resolve) => {
      void start('one-request-per-user.ts', {
        redisGuard: createGuard,
        createServer: (handle: RequestListener) => ({
          listening: true,
          listen: () => resolve(serve(handle)),
        }),
      })
    })
  const addPoint = async (url: string, user: number): Promise<string> =>
    (await fetch(url, { headers: { 'x-user': String(user) } })).text()

  test.each([1, 250])('loses no point of %i users', async (count) => {
    const urls = [await startServer(), await startServer()]
    const totals = await callConcurrently(urls, (url, index) =>
      addPoint(url, Math.floor(index / 2) % count),
    )
    expect(totals).toEqual(
      Object.fromEntries(
        Array.from({ length: CALLER_COUNT / count }, (_, index) => [index + 1, count]),
      ),
    )
  })

  test('rejects a request that throws or has lost its lease, and serves the next', async () => {
    const healthy = await startServer()
    expect(await addPoint(await startServer(() => ({ get: fail })), 0)).toBe('failed')
    const guard = redisGuard(database)
    const stalling = await startServer(() => ({
      get: guard.get.bind(guard),
      async set(...args: Parameters<typeof guard.set>) {
        await revoke(operator, 'user:0')
        await addPoint(healthy, 0)
        return guard.set(...args)
      },
    }))
    expect(await addPoint(stalling, 0)).toBe('failed')
    expect(await addPoint(healthy, 0)).toBe('2')
  })
})

describe('a reservation', () => {
  async function startShop(orders: object = {}) {
    const app = Object.assign(express().set('env', 'test'), { listen: () => ({ listening: true }) })
    await start('reservation.ts', {
      express: Object.assign(() => app, { json: express.json }),
      isSold: (seat: string) => database.exists(`sold:${seat}`),
      sellIfUnsold: (seat: string) => database.set(`sold:${seat}`, 'yes', 'NX'),
      ...orders,
    })
    const url = await serve(app)
    return async (path: string, body = '{}') => {
      const headers = { 'content-type': 'application/json' }
      const response = await fetch(`${url}/seats/${path}`, { method: 'POST', headers, body })
      return { status: response.status, body: await response.text() }
    }
  }

  test.each([1, 250])('sells each of %i seats once', async (count) => {
    const statuses = await callConcurrently(
      [await startShop(), await startShop()],
      async (post, index) => {
        const seat = Math.floor(index / 2) % count
        const { status, body } = await post(`${seat}/reserve`)
        return status === 200 ? (await post(`${seat}/buy`, body)).status : status
      },
    )
    expect(statuses).toEqual({ 201: count, 409: CALLER_COUNT - count })
  })

  test('can be made and used after a database error', async () => {
    const broken = await startShop({ isSold: fail, sellIfUnsold: fail })
    const healthy = await startShop()
    expect((await broken('1/reserve')).status).toBe(500)
    const { status, body } = await healthy('1/reserve')
    expect(status).toBe(200)
    expect((await broken('1/buy', body)).status).toBe(500)
    expect((await healthy('1/buy', body)).status).toBe(201)
  })
})

describe('a workflow', () => {
  const startWith = (redis: Redis) =>
    start<'acquireFor'>('workflow-id.ts', {
      connect: () => connectReplica(server.url),
      Redis: function () {
        return redis
      },
    })

  test.each([1, 250])('is the only holder of each of %i names', async (count) => {
    const outcomes = await callConcurrently(
      await startTwo<'acquireFor'>('workflow-id.ts'),
      ({ acquireFor }, index) => acquireFor(`site:${Math.floor(index / 2) % count}`, index),
    )
    expect(outcomes).toEqual({ true: count, false: CALLER_COUNT - count })
  })

  test('is not told that its own lock is busy when Redis fails', async () => {
    const redis = openRedis()
    const { acquireFor } = await startWith(redis)
    await acquireFor('site', 'a')
    redis.disconnect()
    await expect(acquireFor('site', 'a')).rejects.toThrow('Connection is closed')
  })

  test('is not told that it holds a lease that ended while its token was being stored', async () => {
    const redis = openRedis()
    const [slow, rival] = [await startWith(redis), await startWith(database)]
    // Blocks the connection, and with it the recipe's SET.
    const blocked = redis.blpop('resume', 0)
    const stalled = slow.acquireFor('site', 'a')
    await expect.poll(() => operator.admin.inspect('site')).toBeDefined()
    await revoke(operator, 'site')
    expect(await rival.acquireFor('site', 'b')).toBe(true)
    await Promise.all([database.rpush('resume', 'now'), blocked])
    expect(await stalled).toBe(false)
  })
})

test.each([1, 250])(
  'a throttle tries one webhook for each of %i customers, even if it throws',
  async (count) => {
    const replicas = await startTwo<'notify'>('throttle-webhook', { sendWebhook: fail })
    const outcomes = await callConcurrently(replicas, ({ notify }, index) =>
      notify(Math.floor(index / 2) % count),
    )
    expect(outcomes).toEqual({ broken: count, undefined: CALLER_COUNT - count })
  },
)

test('an optional lock fails open for every caller, on a hot name and on many names', async () => {
  const dying = closeAfterTest(await RedisServer.start())
  const replicas = await startTwo<'withOptionalLock'>('fail-open.ts', {
    connect: () => connectReplica(dying.url),
  })
  for (const [index, { withOptionalLock }] of replicas.entries())
    await withOptionalLock(`warm-up:${index}`, () => {})
  await dying.kill()
  const outcomes = await callConcurrently(replicas, ({ withOptionalLock }, index) =>
    withOptionalLock(index < 250 ? 'hot' : `name:${index}`, () => 'done'),
  )
  expect(outcomes).toEqual({ done: CALLER_COUNT })
  await dying.start()
})

test.each([1, 250])(
  'BullMQ runs one job at a time for each of %i tenants, and fails only those that throw',
  async (count) => {
    const busy = new Set<number>()
    const queue = new Queue('mail', { connection: { url: server.url } })
    onTestFinished(() => queue.close())
    await startTwo('bullmq-tenants.ts', {
      Worker: function (...args: ConstructorParameters<typeof Worker>) {
        const worker = new Worker(...args)
        onTestFinished(() => worker.close())
        return worker
      },
      async send({ data }: { data: { tenant: number; isBroken: boolean } }) {
        if (busy.has(data.tenant)) throw new Error('two jobs of one tenant overlap')
        busy.add(data.tenant)
        await database.ping()
        busy.delete(data.tenant)
        if (data.isBroken) await fail()
      },
    })
    await queue.addBulk(
      Array.from({ length: CALLER_COUNT }, (_, index) => ({
        name: 'mail',
        data: { tenant: Math.floor(index / 2) % count, isBroken: index < 10 },
      })),
    )
    await expect
      .poll(() => queue.getJobCountByTypes('completed', 'failed'), { timeout: 120_000 })
      .toBe(CALLER_COUNT)
    expect(await queue.getFailedCount()).toBe(10)
  },
)

describe('a CLI tool', () => {
  async function startTool<Name extends string>(source: string, scope: object = {}) {
    const { home } = new Host('laptop')
    const directory = join(home, '.my-tool')
    mkdirSync(directory)
    const instances = await startTwo<Name>(source, {
      existsSync,
      readFileSync,
      renameSync,
      writeFileSync,
      join,
      homedir: () => home,
      connect: (url: string) => connectReplica(url.replace('~', home)),
      ...scope,
    })
    return { instances, directory }
  }

  test('keeps every change of its settings, also an async one, but none that throws', async () => {
    const { instances, directory } = await startTool<'changeSettings'>('cli-file-locks.ts')
    const outcomes = await callConcurrently(instances, ({ changeSettings }, index) =>
      changeSettings((settings: Record<number, boolean>) => {
        if (index >= 250) return nextTurn().then(() => (settings[index] = true))
        settings[index] = true
        if (index < 10) throw new Error('broken')
        return undefined
      }),
    )
    expect(outcomes).toEqual({ broken: 10, undefined: CALLER_COUNT - 10 })
    const saved = JSON.parse(readFileSync(join(directory, 'settings.json'), 'utf8')) as object
    expect(Object.keys(saved).length).toBe(CALLER_COUNT - 10)
  })

  test('refreshes its token once, after a failed attempt', async () => {
    const refresh = vi
      .fn<() => Promise<object>>(async () => ({ access: 'new' }))
      .mockImplementationOnce(fail)
    const { instances, directory } = await startTool<'newToken'>('oauth-token-refresh-cli.ts', {
      refresh,
    })
    writeFileSync(join(directory, 'token.json'), '{ "access": "old" }')
    const outcomes = await callConcurrently(instances, async ({ newToken }) =>
      JSON.stringify(await newToken({ access: 'old' })),
    )
    expect(outcomes).toEqual({ broken: 1, '{"access":"new"}': CALLER_COUNT - 1 })
    expect(refresh).toHaveBeenCalledTimes(2)
  })
})

test('a service refreshes each login once, after a failed attempt', async () => {
  const postgres = closeAfterTest(new PGlite())
  await postgres.exec(`${readRecipeTable('oauth-token-refresh-server.ts')}
    INSERT INTO logins VALUES ('ada', 'old', 'a'), ('bob', 'old', 'b')`)
  async function query(text: string, values: string[]) {
    const { rows, affectedRows } = await postgres.query(text, values)
    return { rows, rowCount: affectedRows }
  }
  const refresh = vi
    .fn<(token: string) => Promise<object>>(async (token) => ({ access: token, refresh: 'next' }))
    .mockImplementationOnce(fail)
  // The test's client has a longer `wait`, for busy machines.
  const recipe = replaceOnce(readRecipe('oauth-token-refresh-server.ts'), `wait: '30s', `, '')
  const scope = { connect: () => connectReplica(server.url), Pool: createPoolClass(query), refresh }
  const replicas = await Promise.all([1, 2].map(() => startReplica<'refreshLogin'>(recipe, scope)))
  const outcomes = await callConcurrently(replicas, async ({ refreshLogin }, index) => {
    const [id, access] = index % 4 < 2 ? ['ada', 'a'] : ['bob', 'b']
    expect(await refreshLogin(id, { access: 'old' })).toEqual({ access, refresh: 'next' })
    return 'refreshed'
  })
  expect(outcomes).toEqual({ broken: 1, refreshed: CALLER_COUNT - 1 })
  expect(refresh).toHaveBeenCalledTimes(3)
})
