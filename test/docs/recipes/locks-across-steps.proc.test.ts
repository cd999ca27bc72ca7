/** Runs the recipes that hold a detached lease across the steps of a pipeline or workflow. */

import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { parseEnv } from 'node:util'
import { Redis } from 'ioredis'
import { describe, expect, test, vi } from 'vitest'
import { connect, LeaseLostError } from '../../../src/index.ts'
import { memoryBackend, simulatedTime } from '../../../src/testing/index.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { createThreeHosts, type ExitResult, Host } from '../../harness/helpers/host.ts'
import { until } from '../../harness/helpers/until.ts'
import { readRecipe, readRecipeSource, replaceOnce } from './helpers/recipe.ts'
import { runModule } from './helpers/run-module.ts'
import { startSharedRedis } from './helpers/shared-redis.ts'

const { server, database, locks, serverEnv, redisCommand, countWaiters } = await startSharedRedis()

const workflow = readRecipeSource('deploy-lock.yml')
describe('a deploy lock across CI steps', () => {
  /** Runs each step in its own shell, as GitHub Actions does, and returns their results. */
  async function runPipeline(
    host: Host,
    deploy = 'true',
    secret = server.url,
  ): Promise<ExitResult[]> {
    const record = (step: string): string =>
      `${redisCommand} rpush steps "${step} $HOSTNAME" > /dev/null`
    host
      .writeScript('migrate.sh', record('migrate'))
      .writeScript('deploy.sh', `${record('deploy')}; ${deploy}`)
      .writeFile('env', '')
    expect(workflow).toContain('HOLDFAST_URL: ${{ secrets.HOLDFAST_URL }}')
    const jobEnv = { HOLDFAST_URL: secret, GITHUB_ENV: 'env' }
    const results: ExitResult[] = []
    for (const step of workflow.split(/^ +- /m).filter((step) => step.includes('run: '))) {
      const exported = parseEnv(readFileSync(join(host.home, 'env'), 'utf8'))
      const shouldRun = step.startsWith("if: always() && env.HOLDFAST_TOKEN != ''")
        ? Boolean(exported['HOLDFAST_TOKEN'])
        : results.every(({ code }) => code === 0)
      if (!shouldRun) continue
      const script = /run: \|?([^]*)/.exec(step)![1]!
      results.push(await host.start(['/bin/sh', '-ec', script], { ...jobEnv, ...exported }).ended)
    }
    return results
  }
  const getCodes = (results: readonly ExitResult[]) => results.map(({ code }) => code)

  test('pipelines take turns, and a failed one releases the lock', async () => {
    const [firstHost, secondHost] = createThreeHosts()
    const blocker = await locks.acquire('deploy')
    const failing = runPipeline(firstHost, 'exit 1')
    await until(async () => (await countWaiters()) === 1, 'the first pipeline in the queue')
    const passing = runPipeline(secondHost)
    await until(async () => (await countWaiters()) === 2, 'the second pipeline in the queue')
    await blocker.release()
    expect(getCodes(await failing)).toEqual([0, 0, 0, 1, 0])
    expect(getCodes(await passing)).toEqual([0, 0, 0, 0, 0])
    expect((await passing)[0]!.stdout).toMatch(/^::add-mask::\S+\n$/)
    expect(await database.lrange('steps', 0, -1)).toEqual([
      'migrate one',
      'deploy one',
      'migrate two',
      'deploy two',
    ])
    expect(await locks.admin.inspect('deploy')).toBeUndefined()
  })

  test('a pipeline without the secret stops at its first step', async () => {
    expect(getCodes(await runPipeline(new Host('one'), 'true', ''))).toEqual([78])
  })

  test('a step that has lost its token cannot release the lock of another pipeline', async () => {
    const { token } = await locks.acquire('deploy', { detached: true, ttl: '1h' })
    const [host] = createThreeHosts()
    for (const env of [{}, { HOLDFAST_TOKEN: '' }]) {
      const step = host.sh(workflow.split('run: ').at(-1)!, { HOLDFAST_URL: server.url, ...env })
      expect((await step.ended).code).toBe(64)
    }
    expect(await locks.release('deploy', token)).toBe(true)
  })
})

describe('renewing and releasing by workflow ID', () => {
  const recipe = readRecipe('workflow-id.ts')
  const load = () =>
    runModule<'acquireFor' | 'renewFor' | 'releaseFor'>(recipe, {
      Redis,
      LeaseLostError,
      process: { env: serverEnv },
      connect: (redis: Redis) => closeAfterTest(connect(closeAfterTest(redis))),
    })

  test('works in another process, and never affects the lease of another ID', async () => {
    const [host] = createThreeHosts()
    host.writeFile(
      'step.mjs',
      `${recipe}\nconsole.log(await acquireFor('site', 'a')); redis.disconnect()`,
    )
    expect(await host.sh('node step.mjs', serverEnv).ended).toMatchObject({
      code: 0,
      stdout: 'true\n',
    })
    const { acquireFor, renewFor, releaseFor } = await load()
    expect([await acquireFor('site', 'a'), await acquireFor('site', 'b')]).toEqual([true, false])
    await expect(renewFor('site', 'b')).rejects.toThrow('b does not hold site')
    expect(await releaseFor('site', 'b')).toBe(false)
    await renewFor('site', 'a')
    expect(await releaseFor('site', 'a')).toBe(true)

    expect([await acquireFor('site', 'b'), await acquireFor('site', 'a')]).toEqual([true, false])
    await expect(renewFor('site', 'a')).rejects.toMatchObject({ code: 'LEASE_LOST' })
    expect(await releaseFor('site', 'a')).toBe(false)
    expect(await releaseFor('site', 'b')).toBe(true)
  })

  test('keeps the token for longer than the renewed lease', async () => {
    const { acquireFor, renewFor } = await load()
    await acquireFor('site', 'a')
    const [key = ''] = await database.keys('lock-token:*')
    await database.expire(key, 300)
    await renewFor('site', 'a')
    expect(await database.ttl(key)).toBeGreaterThan(600)
  })
})

describe('holding a lock while work makes progress', () => {
  const recipe = readRecipe('renew-on-progress.ts')
  const scope = {
    process: { env: serverEnv },
    connect: (url: string) => closeAfterTest(connect(url)),
  }

  test('excludes a rival during each batch, and then releases', async () => {
    const rivals: unknown[] = []
    const saveBatch = async () => rivals.push(await locks.tryAcquire('import'))
    const { importAll } = await runModule<'importAll'>(recipe, { ...scope, saveBatch })
    await importAll([1, 2])
    expect(rivals).toEqual([undefined, undefined])
    await locks.run('import', { wait: 0 }, () => {})
  })

  test('lets a rival in when the input hangs, and saves nothing afterwards', async () => {
    const saveBatch = vi.fn<() => void>()
    const { importAll } = await runModule<'importAll'>(replaceOnce(recipe, `'1m'`, `'1s'`), {
      ...scope,
      saveBatch,
    })
    async function* hangUntilTakeover() {
      yield await locks.run('import', () => 1)
    }
    await expect(importAll(hangUntilTakeover())).rejects.toMatchObject({ code: 'LEASE_LOST' })
    expect(saveBatch).not.toHaveBeenCalled()
  })

  test('allows a minute for each batch, including the last', async () => {
    const time = simulatedTime()
    const backend = memoryBackend({ clocks: time.runtime() })
    const runtime = time.runtime()
    const { importAll } = await runModule<'importAll'>(recipe, {
      ...scope,
      connect: () => connect(backend, { runtime }),
      saveBatch: (ms: number) => new Promise<void>((resolve) => runtime.after(ms, resolve)),
    })
    await time.runUntilSettled(importAll([59_000, 59_000, 59_000]))
    await expect(time.runUntilSettled(importAll([59_000, 61_000]))).rejects.toMatchObject({
      code: 'LEASE_LOST',
    })
  })
})
