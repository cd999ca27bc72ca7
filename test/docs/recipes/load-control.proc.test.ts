/** Runs the throttles, concurrency limits and caches on three hosts, and the lock that fails open. */

import { Queue } from 'bullmq'
import { describe, expect, test, vi } from 'vitest'
import { COMMANDS } from '../../../src/cli/commands/index.ts'
import { connect } from '../../../src/index.ts'
import { readSnippet } from '../../../tools/docs/pages.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { createThreeHosts } from '../../harness/helpers/host.ts'
import { until } from '../../harness/helpers/until.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { readRecipe, replaceOnce, runRecipe } from './helpers/recipe.ts'
import { runModule } from './helpers/run-module.ts'
import { startSharedRedis } from './helpers/shared-redis.ts'

const { server, locks, serverEnv, withTestServer } = await startSharedRedis()

test('a throttle in a shell runs its command once', async () => {
  const line = readSnippet('throttle-shell')
  expect(COMMANDS['acquire']!.examples).toContainEqual(expect.objectContaining({ line }))
  const results = await Promise.all(
    createThreeHosts().map(
      (host) =>
        host
          .writeScript('alert.sh', 'echo alert')
          .start(['/bin/sh', '-c', line], { HOLDFAST_URL: server.url }).ended,
    ),
  )
  expect(results.map(({ stdout, stderr }) => stdout + stderr).join('')).toBe('alert\n')
})

describe('short recipes, on three hosts at the same time', () => {
  /** Returns how many processes work for `what` at this moment, including this one. */
  const COUNTER_MODULE = `
    import { Redis } from 'ioredis'
    const redis = new Redis('${server.url}')
    export async function work(what) {
      const count = await redis.incr(what)
      await new Promise((done) => setTimeout(done, 50))
      await redis.decr(what)
      return count
    }`

  /** @param driver the code that uses the recipe on each host */
  async function runOnThreeHosts(
    code: string,
    module: string,
    text: string,
    driver = '',
  ): Promise<string[]> {
    const programs = createThreeHosts().map((host) =>
      host
        .writeFile('counts.mjs', COUNTER_MODULE)
        .writeFile(module, text)
        .runExample(code + driver, serverEnv),
    )
    const results = await Promise.all(programs.map((program) => program.ended))
    expect(results.map(({ code, stderr }) => ({ code, stderr }))).toEqual(
      results.map(() => ({ code: 0, stderr: '' })),
    )
    return results.flatMap(({ stdout }) => stdout.split('\n').filter((line) => line !== ''))
  }

  const cache = readRecipe('cache-stampede.ts')
  test('a cache is filled once', async () => {
    const pricesModule = `export async function makePrices() { console.log('makes'); await new Promise((done) => setTimeout(done, 200)); return 7 }`
    const driver = `\nconst all = await Promise.all([prices(), prices()]); if (all.join() !== '7,7') throw all; process.exit()`
    expect(await runOnThreeHosts(cache, 'app.mjs', pricesModule, driver)).toEqual(['makes'])
  })

  const throttle = withTestServer(readSnippet('throttle-webhook'))
  test('a throttle sends one webhook for each customer, even after the sender has exited', async () => {
    const webhooks = `export const sendWebhook = async (customer) => console.log(customer)`
    const driver = `\nfor (const each of ['ada', 'bob', 'ada']) await notify(each); await locks.close()`
    expect((await runOnThreeHosts(throttle, 'webhooks.mjs', webhooks, driver)).sort()).toEqual([
      'ada',
      'bob',
    ])
    expect(await locks.tryAcquire('webhook:ada')).toBeUndefined()
  })

  const paidApiRecipe = withTestServer(readSnippet('concurrency-limit'))
  test('two calls to a paid API at a time', async () => {
    const api = `import { work } from './counts.mjs'\nexport const ask = () => work('calls')`
    const driver = `\nconsole.log(Math.max(...(await Promise.all([1, 2, 3, 4].map(askInTurn)))) <= 2); process.exit()`
    expect(await runOnThreeHosts(paidApiRecipe, 'paid-api.mjs', api, driver)).toEqual([
      'true',
      'true',
      'true',
    ])
  })

  const tenants = readRecipe('bullmq-tenants.ts')
  test('one job at a time for each tenant', async () => {
    const mail = `import { work } from './counts.mjs'
      export const send = async ({ data }) => console.log('sent', data.tenant, await work(data.tenant))`
    const hosts = createThreeHosts().map((host) =>
      runRecipe(host.writeFile('counts.mjs', COUNTER_MODULE), tenants, {
        app: mail,
        env: serverEnv,
      }),
    )
    const queue = new Queue('mail', { connection: { url: server.url } })
    for (let job = 0; job < 12; job += 1)
      await queue.add('mail', { tenant: job % 3 === 0 ? 'small' : 'large' })
    const getSentLines = (): string[] =>
      hosts.flatMap(({ stdout }) => stdout.split('\n').filter((line) => line !== ''))
    await until(() => getSentLines().length === 12, 'twelve mails')
    await queue.close()
    expect(new Set(getSentLines())).toEqual(new Set(['sent small 1', 'sent large 1']))
  })
})

describe('failing open', () => {
  const recipe = readRecipe('fail-open.ts')
  async function load(url: string, wait: string) {
    const scope = {
      connect: (target: string) => closeAfterTest(connect(target)),
      process: { env: { HOLDFAST_URL: url } },
      console: { warn() {} },
    }
    const code = replaceOnce(recipe, `'2s'`, `'${wait}'`)
    return (await runModule<'withOptionalLock'>(code, scope)).withOptionalLock
  }

  test('respects the lock while the server is up', async () => {
    const withOptionalLock = await load(server.url, '0s')
    const nested = withOptionalLock('prices', () => withOptionalLock('prices', () => {}))
    await expect(nested).rejects.toMatchObject({ code: 'LOCK_BUSY' })
    await locks.run('prices', { wait: 0 }, () => {})
  })

  test('works once if the server dies during the work, and once while it is down', async () => {
    const dying = closeAfterTest(await RedisServer.start())
    const work = vi.fn<() => Promise<string>>(() => dying.kill().then(() => 'prices'))
    expect(await (await load(dying.url, '1m'))('prices', work)).toBe('prices')
    expect(work).toHaveBeenCalledTimes(1)
    expect(await (await load(dying.url, '100ms'))('prices', work)).toBe('prices')
    expect(work).toHaveBeenCalledTimes(2)
    await dying.start()
  })

  test('does not repeat work that itself fails with UNAVAILABLE', async () => {
    const error = Object.assign(new Error('another server is down'), { code: 'UNAVAILABLE' })
    const work = vi.fn<() => Promise<void>>().mockRejectedValue(error)
    await expect((await load(server.url, '1m'))('prices', work)).rejects.toBe(error)
    expect(work).toHaveBeenCalledTimes(1)
  })
})
