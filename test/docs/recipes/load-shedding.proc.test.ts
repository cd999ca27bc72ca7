/** Runs the recipe for load shedding in two processes, on a real Redis. */

import { afterAll, expect, test } from 'vitest'
import { connect } from '../../../src/index.ts'
import { Host } from '../../harness/helpers/host.ts'
import { until } from '../../harness/helpers/until.ts'
import { freePort } from '../../harness/servers/free-port.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { readRecipe, replaceOnce, runRecipe } from './helpers/recipe.ts'

const server = await RedisServer.start()
const locks = connect(server.url, { ttl: '5m' })
afterAll(async () => {
  await locks.close()
  await server.end()
})

const RECIPE = readRecipe('load-shedding.ts')
const CALLER_COUNT = 500
const MAX_WAITERS = 8

/** Numbers the orders by a read and a write, so overlapping sales would get the same number. */
const STOCK_MODULE = `
  import { connect } from 'holdfast'
  import { redisGuard } from 'holdfast/fencing'
  import { Redis } from 'ioredis'
  const guard = redisGuard(new Redis('${server.url}'))
  export async function sellOne(item, lease) {
    if (item === 'broken') throw new Error('no such item')
    const order = Number(await guard.get(lease, 'sold:' + item)) + 1
    await guard.set(lease, 'sold:' + item, order)
    const other = () => connect('${server.url}')
    if (item === 'nested') await other().acquire(lease.name, { wait: 0 })
    if (item === 'lost') {
      await other().admin.forceRelease(lease.name, lease.fencingToken)
      await lease.renew()
    }
    return order
  }`

/** Starts a replica, and returns a function that buys an item from it. */
async function startReplica(name: string) {
  const port = await freePort()
  // No `wait` ends during a test, so only `maxWaiters` can refuse a caller.
  const code = replaceOnce(RECIPE, `'2s'`, `'10m'`)
  await runRecipe(
    new Host(name),
    `${code}\nserver.on('listening', () => console.log('listening'))`,
    {
      app: STOCK_MODULE,
      env: { HOLDFAST_URL: server.url, PORT: String(port) },
    },
  ).waitForStdout('listening')
  return async (item: string) => {
    const response = await fetch(`http://127.0.0.1:${port}/items/${item}/buy`, { method: 'POST' })
    const { status, headers } = response
    return { status, retryAfter: headers.get('retry-after'), body: await response.text() }
  }
}

test(`two replicas serve a short queue of ${CALLER_COUNT} callers, and refuse the rest before the lock is free`, async () => {
  const replicas = [await startReplica('one'), await startReplica('two')]
  const holder = await locks.acquire('stock:hot')
  let replyCount = 0
  const pending = Array.from({ length: CALLER_COUNT }, (_, index) =>
    replicas[index % replicas.length]!('hot').finally(() => (replyCount += 1)),
  )
  // If the test fails early, hundreds of unhandled rejections must not bury the reason.
  void Promise.allSettled(pending)

  // A replica admits one more caller until it has learned that the lock is busy.
  const maxAdmitted = replicas.length * (MAX_WAITERS + 1)
  await until(() => replyCount >= CALLER_COUNT - maxAdmitted, 'the refusals')
  for (const buy of replicas) expect((await buy('other')).status).toBe(201)
  await holder.release()

  const replies = await Promise.all(pending)
  const refusals = replies.filter(({ status }) => status !== 201)
  expect(refusals).toEqual(refusals.map(() => ({ status: 429, retryAfter: '1', body: 'busy' })))
  const orders = replies.filter(({ status }) => status === 201).map(({ body }) => Number(body))
  expect(orders.length).toBeGreaterThanOrEqual(replicas.length * MAX_WAITERS)
  expect(orders.length).toBeLessThanOrEqual(maxAdmitted)

  // Both replicas sell again, and no refused caller has used up a number.
  for (const buy of replicas) orders.push(Number((await buy('hot')).body))
  expect(orders.toSorted((a, b) => a - b)).toEqual(orders.map((_, index) => index + 1))
})

test('a sale that throws frees its place, and does not invite a retry', async () => {
  const buy = await startReplica('one')
  for (let count = 0; count < 2 * MAX_WAITERS; count += 1)
    expect(await buy('broken')).toEqual({ status: 500, retryAfter: null, body: 'failed' })
})

test('a busy lock or a lost lease after the sale does not invite a retry', async () => {
  const buy = await startReplica('one')
  for (const item of ['nested', 'lost'])
    expect(await buy(item)).toEqual({ status: 500, retryAfter: null, body: 'failed' })
})
