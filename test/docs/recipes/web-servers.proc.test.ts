/** Runs the recipes that lock in a web server on several hosts. */

import { request } from 'node:http'
import { describe, expect, test } from 'vitest'
import { redisGuard } from '../../../src/fencing/index.ts'
import { createThreeHosts, Host } from '../../harness/helpers/host.ts'
import { until } from '../../harness/helpers/until.ts'
import { freePort } from '../../harness/servers/free-port.ts'
import { readRecipe, replaceOnce, runRecipe } from './helpers/recipe.ts'
import { startSharedRedis } from './helpers/shared-redis.ts'

const { server, database, locks, serverEnv } = await startSharedRedis()

const webServer = readRecipe('one-request-per-user.ts')
test('one request at a time for each user, in several web servers', async () => {
  const ports = await Promise.all([freePort(), freePort(), freePort()])
  for (const [index, host] of createThreeHosts().entries())
    runRecipe(host, webServer, { env: { ...serverEnv, PORT: String(ports[index]) } })
  const addPoint = async (port: number, user: string): Promise<number> => {
    const response = await fetch(`http://127.0.0.1:${port}`, { headers: { 'x-user': user } })
    return Number(await response.text())
  }
  const isResponding = (port: number): Promise<boolean> =>
    addPoint(port, 'first').then(Boolean, () => false)
  for (const port of ports) await until(() => isResponding(port), 'a web server')
  const requests = [1, 2, 3, 4].flatMap(() =>
    ports.flatMap((port) => [addPoint(port, 'ada'), addPoint(port, 'bob')]),
  )
  const totals = await Promise.all(requests)
  // Two requests at once would read the same number, and one point would be lost.
  const expectedTotals = ports.flatMap((_, index) =>
    [1, 2, 3, 4].map((offset) => 4 * index + offset),
  )
  expect(totals.sort((a, b) => a - b)).toEqual(expectedTotals.flatMap((number) => [number, number]))
  // A later holder has written meanwhile, as if this server had been frozen.
  const later = { prefix: '', name: 'user:eve', fencingToken: BigInt(Number.MAX_SAFE_INTEGER) }
  await redisGuard(database).set(later, 'points:eve', 7)
  expect(await addPoint(ports[0], 'eve')).toBeNaN()
  expect(await database.get('points:eve')).toBe('7')
})

test('a web server reports a committed write as a success, even if its lease was lost', async () => {
  const [host] = createThreeHosts()
  const port = await freePort()
  const awaitLoss = `console.log('stalled'); await new Promise((resume) => lease.on('lost', resume));`
  const code = replaceOnce(webServer, 'await guard.set(', `${awaitLoss} await guard.set(`)
  const program = runRecipe(
    host,
    `${code}\nserver.on('listening', () => console.log('listening'))`,
    {
      env: { ...serverEnv, PORT: String(port) },
    },
  )
  await program.waitForStdout('listening')
  const response = fetch(`http://127.0.0.1:${port}`, { headers: { 'x-user': 'ada' } })
  await program.waitForStdout('stalled')
  const [holder] = (await locks.admin.inspect('user:ada'))!.holders
  await locks.admin.forceRelease('user:ada', holder!.fencingToken)
  const body = await (await response).text()
  // No later holder has used the guard, so it has accepted the write.
  expect({ body, stored: await database.get('points:ada') }).toEqual({ body: '1', stored: '1' })
})

const reservation = readRecipe('reservation.ts')
describe('a reservation across two requests', () => {
  /** The buyer `slow` stalls before its write, until the test pushes to the list `resume`. */
  const ORDERS = `
    import { Redis } from 'ioredis'
    const redis = new Redis('${server.url}')
    export const isSold = (seat) => redis.exists('sold:' + seat)
    export async function sellIfUnsold(seat, buyer) {
      if (buyer === 'slow') {
        console.log('stalled')
        await redis.duplicate().blpop('resume', 0)
      }
      return (await redis.set('sold:' + seat, buyer, 'NX')) === 'OK'
    }`

  async function startShop(host: Host, code = reservation) {
    const port = await freePort()
    const program = runRecipe(host, code, {
      app: ORDERS,
      env: { ...serverEnv, PORT: String(port) },
    })
    const post = (action: string, body: object = {}): Promise<Response> =>
      fetch(`http://127.0.0.1:${port}/seats/12/${action}`, {
        method: 'POST',
        headers: { 'content-type': 'application/json' },
        body: JSON.stringify(body),
      })
    await until(() => post('ping').then(Boolean, () => false), 'the web server')
    return {
      program,
      port,
      /** Resolves to the token, or to the reason for the refusal. */
      async reserve(): Promise<string> {
        const response = await post('reserve')
        return response.ok ? ((await response.json()) as { token: string }).token : response.text()
      },
      buy: async (token: string | undefined, buyer: string) =>
        (await post('buy', { token, buyer })).status,
    }
  }

  test('survives a redeploy, and sells the seat once', async () => {
    const [firstHost, secondHost] = createThreeHosts()
    const before = await startShop(firstHost)
    const token = await before.reserve()
    before.program.kill('SIGKILL')
    await before.program.ended
    const after = await startShop(secondHost)
    expect(await after.reserve()).toBe('reserved')
    for (const invalid of [undefined, '', 'guess'])
      expect(await after.buy(invalid, 'eve')).toBe(400)
    const doubleClick = await Promise.all([after.buy(token, 'ada'), after.buy(token, 'ada')])
    expect(doubleClick.filter((status) => status === 201)).toHaveLength(1)
    expect(await after.reserve()).toBe('sold')
    expect(await database.get('sold:12')).toBe('ada')
  })

  test('frees the seat if the customer disconnects just after the grant', async () => {
    // This `isSold` returns once the server has noticed the disconnect.
    const stalledCheck = `new Promise((done) => {
      response.once('close', () => done(false))
      console.log('granted')
    })`
    const shop = await startShop(
      new Host('one'),
      replaceOnce(reservation, 'isSold(seat)', stalledCheck),
    )
    const customer = request(`http://127.0.0.1:${shop.port}/seats/12/reserve`, { method: 'POST' })
    customer.on('error', () => {}).end()
    await shop.program.waitForStdout('granted')
    expect(await locks.admin.inspect('seat:12')).toBeDefined()
    customer.destroy()
    await until(async () => !(await locks.admin.inspect('seat:12')), 'the release')
  })

  test('does not sell the seat twice after a reservation has expired', async () => {
    const [firstHost, secondHost] = createThreeHosts()
    const code = replaceOnce(replaceOnce(reservation, "'10m'", "'2s'"), "'1m'", "'2s'")
    const shortLived = await startShop(firstHost, code)
    const shop = await startShop(secondHost)
    const expired = await shortLived.reserve()
    const stalledPurchase = shortLived.buy(expired, 'slow')
    await shortLived.program.waitForStdout('stalled')
    await until(async () => !(await locks.admin.inspect('seat:12')), 'the expiry')
    const token = await shop.reserve()
    expect(await shop.buy(expired, 'ada')).toBe(410)
    expect(await shop.reserve()).toBe('reserved')
    expect(await shop.buy(token, 'bob')).toBe(201)
    await database.rpush('resume', 'now')
    expect(await stalledPurchase).toBe(409)
    expect(await database.get('sold:12')).toBe('bob')
  })
})
