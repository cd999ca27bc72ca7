/** Runs the documented elections and the recipes for sharding on several hosts. */

import { describe, expect, test } from 'vitest'
import { connect } from '../../../src/index.ts'
import { memoryBackend, type SimulatedTime, simulatedTime } from '../../../src/testing/index.ts'
import { readSnippet } from '../../../tools/docs/pages.ts'
import { createThreeHosts, Host, type Program } from '../../harness/helpers/host.ts'
import { until } from '../../harness/helpers/until.ts'
import { readRecipeSource, replaceOnce } from './helpers/recipe.ts'
import { runModule } from './helpers/run-module.ts'
import { startSharedRedis } from './helpers/shared-redis.ts'

const { locks, serverEnv, withTestServer, readExample, findHelpExample, countWaiters } =
  await startSharedRedis()

describe('one leader among three, and on SIGTERM the next one leads', () => {
  /**
   * Terminates one leader after another. A leader prints `leadingText` when its term starts, and
   * `stoppedText` when it ends.
   */
  async function expectHandovers(
    candidates: Program[],
    leadingText: string,
    stoppedText: string,
  ): Promise<void> {
    const remaining = new Set(candidates)
    while (remaining.size > 0) {
      const leader = await Promise.any(
        [...remaining].map((candidate) =>
          candidate.waitForStdout(leadingText).then(() => candidate),
        ),
      )
      // Wait until the others are in the queue. Before that, a candidate is silent in any case.
      await until(
        async () => (await countWaiters()) === remaining.size - 1,
        'the others in the queue',
      )
      const others = [...remaining].filter((candidate) => candidate !== leader)
      expect(others.map(({ stdout }) => stdout)).toEqual(others.map(() => ''))
      leader.kill('SIGTERM')
      expect((await leader.ended).stdout).toContain(stoppedText)
      remaining.delete(leader)
    }
  }

  const SCHEDULER = `trap 'echo ends; exit 0' TERM; echo leads; while :; do sleep 0.02; done`

  const yaml = withTestServer(readSnippet('leader-deployment'))
  test('by a Deployment', async () => {
    const command = JSON.parse(/command: (\[.*\])/.exec(yaml)![1]!) as string[]
    const [, name, value] = /env: \[\{ name: "(\w+)", value: "(.*)" \}\]/.exec(yaml)!
    const pods = createThreeHosts().map((host) =>
      host.writeScript('scheduler.sh', SCHEDULER).start(command, { [name!]: value }),
    )
    await expectHandovers(pods, 'leads', 'ends')
  })

  test('as --help has it', async () => {
    await expectHandovers(
      createThreeHosts().map((host) =>
        host.writeScript('scheduler.sh', SCHEDULER).sh(findHelpExample('lead', './scheduler.sh')),
      ),
      'leads',
      'ends',
    )
  })

  const callbacks = withTestServer(readSnippet('leader-callbacks'))
  test('with callbacks', async () => {
    const scheduler = `export const scheduler = { start: () => console.log('leads'), stop: () => console.log('ends') }`
    await expectHandovers(
      createThreeHosts().map((host) =>
        host.writeFile('scheduler.mjs', scheduler).runExample(callbacks),
      ),
      'leads',
      'ends',
    )
  })

  test('in the code of examples/leader.ts', async () => {
    await expectHandovers(
      createThreeHosts().map((host) => host.runExample(readExample('leader'))),
      'leader of term',
      'left the election',
    )
  })
})

// Node.js runs these two files as they are, with their own `consume`.
test('a second worker of a fixed shard stays on standby', async () => {
  const start = (host: string, shard: string): Program =>
    new Host(host)
      .writeFile('main.mts', readRecipeSource('sharding-fixed.ts'))
      .sh('node main.mts', { ...serverEnv, SHARD: shard })
  const owner = start('one', '0')
  await owner.waitForStdout('start 0')
  const standby = start('two', '0')
  await start('three', '1').waitForStdout('start 1')
  await expect
    .poll(async () => (await locks.admin.inspect('shard:0', { kind: 'election' }))?.waiters)
    .toHaveLength(1)
  expect(standby.stdout).toBe('')
  owner.kill('SIGTERM')
  expect(await owner.ended).toMatchObject({ code: 0, stdout: 'start 0\nstop 0\n' })
  await standby.waitForStdout('start 0')
})

// sharding.test.ts checks its properties on simulated time.
test('three workers share the shards, and take over from a killed and a stopped one', async () => {
  const shortLived = replaceOnce(readRecipeSource('sharding.ts'), 'prefix:', "ttl: '5s', prefix:")
  const code = replaceOnce(shortLived, '(1000)', '(100)')
  const workers = createThreeHosts().map((host) =>
    host.writeFile('main.mts', code).sh('node main.mts', serverEnv),
  )
  const getShards = ({ stdout }: Program): string[] => {
    const lastEvents = new Map([...stdout.matchAll(/(\w+) (\d+)\n/g)].map(([, e, s]) => [s!, e]))
    return [...lastEvents.keys()].filter((shard) => lastEvents.get(shard) === 'start')
  }
  const waitForEvenShares = (running: Program[]): Promise<void> =>
    until(
      () =>
        running.every((worker) => getShards(worker).length === 12 / running.length) &&
        new Set(running.flatMap(getShards)).size === 12,
      `even shares among ${running.length} workers`,
    )
  const [killed, stopped, survivor] = workers as [Program, Program, Program]
  await waitForEvenShares(workers)
  killed.kill('SIGKILL')
  await waitForEvenShares([stopped, survivor])
  stopped.kill('SIGTERM')
  expect(await stopped.ended).toMatchObject({ code: 0, stderr: '' })
  expect(getShards(stopped)).toEqual([])
  await waitForEvenShares([survivor])
})

describe('learning the role at startup', () => {
  const recipe = withTestServer(readSnippet('leader-or-follower'))

  const createHost = (name: string, code = recipe): Host =>
    new Host(name)
      .writeFile('scheduler.mjs', 'export const scheduler = { start() {}, stop() {} }')
      // No role may depend on the fallback timer here.
      .writeFile('main.mjs', replaceOnce(code, '20_000', '3_600_000'))

  async function readRole(replica: Program): Promise<string> {
    await replica.waitForStdout('\n')
    return replica.stdout.trim()
  }

  /** Returns a function that starts a replica on simulated time, and resolves to its role. */
  function simulateReplicas(time: SimulatedTime) {
    const backend = memoryBackend({ clocks: time.runtime() })
    return (runtime: ReturnType<SimulatedTime['runtime']>, withinMs = 17_000) => {
      // As in a container, each process has the ID 1.
      const { host, pid } = Object.assign(runtime.identity, { pid: 1 })
      const role = new Promise((log, reject) => {
        runModule(recipe, {
          connect: () => connect(backend, { runtime }),
          hostname: () => host,
          scheduler: { start() {}, stop() {} },
          process: { pid, once() {}, kill: () => true },
          setTimeout: (fn: () => void, ms: number) => ({ unref: () => runtime.after(ms, fn) }),
          console: { log },
        }).catch(reject)
      })
      return time.runUntilSettled(role, withinMs)
    }
  }

  test.each([
    ['three hosts', ['a', 'b', 'c']],
    ['one host', ['a', 'a', 'a']],
  ])('one of three replicas on %s leads', async (_, names) => {
    const replicas = names.map((name) => createHost(name).sh('node main.mjs'))
    const roles = await Promise.all(replicas.map(readRole))
    expect(roles.sort()).toEqual(['follower', 'follower', 'leader'])
  })

  test('a lone replica leads again after a crash', async () => {
    const shortLived = replaceOnce(recipe, 'campaign({', `campaign({ ttl: '2s',`)
    const crashing = createHost('a', shortLived).sh('node main.mjs')
    await readRole(crashing)
    crashing.kill('SIGKILL')
    await crashing.ended
    expect(await readRole(createHost('a').sh('node main.mjs'))).toBe('leader')
  })

  test('a restarted leader follows the standby that takes over', async () => {
    const time = simulatedTime()
    const start = simulateReplicas(time)
    const crashing = time.runtime({ host: 'a' })
    expect(await start(crashing)).toBe('leader')
    expect(await start(time.runtime({ host: 'b' }))).toBe('follower')
    crashing.kill()
    expect(await start(time.runtime({ host: 'a' }))).toBe('follower')
  })

  test("a container with the leader's host name and process ID leads only if that leader is dead", async () => {
    const time = simulatedTime()
    const start = simulateReplicas(time)
    const crashing = time.runtime({ host: 'a' })
    await start(crashing)
    crashing.kill()
    expect(await start(time.runtime({ host: 'a' }))).toBe('leader')
    expect(await start(time.runtime({ host: 'a' }), 21_000)).toBe('follower')
  })
})
