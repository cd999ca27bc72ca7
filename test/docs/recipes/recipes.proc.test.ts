/**
 * Runs the recipes for several machines as in the documents, with the address of a real server.
 * Each host has a store of its own, so a recipe that names no server fails here.
 */

import { readFileSync } from 'node:fs'
import { request } from 'node:http'
import { join } from 'node:path'
import { parseEnv } from 'node:util'
import { Queue } from 'bullmq'
import { Redis } from 'ioredis'
import { afterAll, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { COMMANDS } from '../../../src/cli/commands/index.ts'
import { redisGuard } from '../../../src/fencing/index.ts'
import { connect } from '../../../src/index.ts'
import { memoryBackend, type SimulatedTime, simulatedTime } from '../../../src/testing/index.ts'
import { readSnippet, RECIPE_SERVER } from '../../../tools/docs/pages.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import {
  createThreeHosts,
  type ExitResult,
  Host,
  type Program,
} from '../../harness/helpers/host.ts'
import { NOON_TIME_ZONE } from '../../harness/helpers/jobs.ts'
import { until } from '../../harness/helpers/until.ts'
import { REDIS_CLI } from '../../harness/servers/binaries.ts'
import { freePort } from '../../harness/servers/free-port.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { runModule } from './helpers/run-module.ts'

const server = await RedisServer.start()
const database = new Redis(server.port)
// The compiler blocks the event loop while a test holds a lease.
const locks = connect(server.url, { ttl: '5m' })
beforeEach(() => database.flushall())
afterAll(async () => {
  await locks.close()
  database.disconnect()
  await server.end()
})

const withTestServer = (text: string): string => text.replaceAll(RECIPE_SERVER, server.url)
const readRecipe = (id: string): string => withTestServer(readSnippet(id))

/** The example of `holdfast COMMAND --help` that runs this script. */
function findHelpExample(command: string, script: string): string {
  return withTestServer(COMMANDS[command]!.examples.find(({ line }) => line.endsWith(script))!.line)
}

const readExample = (name: string): string =>
  readFileSync(`examples/${name}.ts`, 'utf8').replace('redis://localhost', server.url)

/** Reads a crontab: its variables, and its only job. */
function parseCrontab(text: string): { readonly env: NodeJS.ProcessEnv; readonly job: string } {
  const variables = [...text.matchAll(/^(\w+)=(.*)$/gm)].map(
    ([, name, value]) => [name!, value!] as const,
  )
  const jobs = [...text.matchAll(/^(?:[\d*/,-]+ ){5}(.+)$/gm)].map(([, job]) => job!)
  expect(jobs.length).toBe(1)
  return { env: Object.fromEntries(variables), job: jobs[0]! }
}

/** The number of waiters on the server. */
async function countWaiters(): Promise<number> {
  let count = 0
  for await (const status of locks.admin.list()) count += status.waiterCount
  return count
}

/** All hosts share this database, and nothing else. */
const REDIS_COMMAND = `${REDIS_CLI} -p ${server.port}`

describe('a cron job once on three hosts', () => {
  /** @param start the job on one host */
  async function expectRunsOnce(start: (host: Host) => Program): Promise<void> {
    const hosts = createThreeHosts()
    const report = `${REDIS_COMMAND} rpush ran done > /dev/null`
    for (const host of hosts) host.writeScript('report.sh', report).writeScript('job.sh', report)
    const results = await Promise.all(hosts.map((host) => start(host).ended))
    // The clock of one host is late, so its job starts after the first has ended.
    results.push(await start(hosts[1]).ended)
    expect(results).toEqual(results.map(() => ({ code: 0, stdout: '', stderr: '' })))
    expect(await database.llen('ran')).toBe(1)
  }

  /** Keeps the next occurrence away from the test. */
  const atNoon = (text: string): string =>
    text.replace(
      /--cron ('.*?'|\S+)( --time-zone \S+)?/,
      `--cron @daily --time-zone ${NOON_TIME_ZONE}`,
    )

  const { env, job } = parseCrontab(
    readRecipe('crontab-report')
      .replace("'0 3 * * *'", '@daily')
      .replace('Europe/Berlin', NOON_TIME_ZONE),
  )
  test('by a crontab', async () => {
    await expectRunsOnce((host) => host.sh(job, env))
  })

  const hourly = parseCrontab(atNoon(readRecipe('crontab-sync')))
  test('by the crontab of the guide', async () => {
    await expectRunsOnce((host) => host.sh(hourly.job.replace('sync.sh', 'job.sh'), hourly.env))
  })

  const cronJob = readRecipe('kubernetes-cronjob')
  test('by a Kubernetes CronJob, whose retry waits for the lease of a crashed pod', async () => {
    const parseList = (key: string): string[] =>
      JSON.parse(new RegExp(`${key}: (\\[.*\\])`).exec(cronJob)![1]!) as string[]
    const [, name, value] = /env: \[\{ name: "(\w+)", value: "(.*)" \}\]/.exec(cronJob)!
    expect(cronJob).toContain(`schedule: "${parseList('command').at(-1)}"`)
    const flags = ['--ttl', '5s', '--time-zone', NOON_TIME_ZONE]
    const command = [...parseList('command'), ...flags, ...parseList('args')]
    const startPod = (host: Host, script: string): Program =>
      host.writeScript('report.sh', script).start(command, { [name!]: value })
    const [first, second, third] = createThreeHosts()
    const doomed = startPod(first, 'echo begins; sleep 600')
    await doomed.waitForStdout('begins')
    doomed.kill('SIGKILL')
    expect(await startPod(second, 'echo made').ended).toMatchObject({ code: 0, stdout: 'made\n' })
    expect(await startPod(third, 'echo made').ended).toMatchObject({ code: 0, stdout: '' })
  })

  test('again if the first run fails, and on the next host if the first one dies', async () => {
    const countStart = `${REDIS_COMMAND} incr begun > $HOME/count; test $(cat $HOME/count)`
    const [first, ...others] = createThreeHosts().map((host) =>
      host.writeScript(
        'report.sh',
        `${countStart} != 1 || exit 3; ${countStart} != 3 || sleep 600; ${REDIS_COMMAND} rpush ran done > /dev/null`,
      ),
    )
    const line = job.replace('--cron', '--ttl 5s --cron')
    const mail = 'holdfast: "report" is not done (exit code 3), so the next call runs it again\n'
    expect(await first!.sh(line, env).ended).toEqual({ code: 3, stdout: '', stderr: mail })
    const doomed = first!.sh(line, env)
    await until(async () => (await database.get('begun')) === '3', 'the second report')
    doomed.kill('SIGKILL')
    let laterMail = ''
    // The schedule fires again and again.
    await until(async () => {
      const results = await Promise.all(others.map((host) => host.sh(line, env).ended))
      expect(results).toMatchObject(results.map(() => ({ code: 0, stdout: '' })))
      laterMail += results.map(({ stderr }) => stderr).join('')
      return (await database.llen('ran')) > 0
    }, 'a report on another host')
    expect(laterMail).toMatch(/^holdfast: "report" failed in attempt 2 .* has crashed, .*\n$/)
    expect(await database.llen('ran')).toBe(1)
  })

  test('as --help has it', async () => {
    await expectRunsOnce((host) => host.sh(atNoon(findHelpExample('run', './job.sh'))))
  })

  test('in the code of examples/cron.ts', async () => {
    const hosts = createThreeHosts()
    const code = readExample('cron').replace('Europe/Berlin', NOON_TIME_ZONE)
    const results = await Promise.all(hosts.map((host) => host.runExample(code).ended))
    results.push(await hosts[1].runExample(code).ended)
    expect(results.map(({ stderr }) => stderr).join('')).toBe('')
    expect(results.filter(({ stdout }) => stdout.startsWith('this replica runs')).length).toBe(1)
    expect(results.filter(({ stdout }) => stdout.startsWith('skipped: the job is')).length).toBe(3)
  })
})

test('a migration at deploy, in the code of examples/migrate.ts: one replica migrates, and the others find it done', async () => {
  const lease = await locks.acquire('migrate')
  const replicas = createThreeHosts().map((host) => host.runExample(readExample('migrate')))
  // A replica that does not contact the server never gets into the queue.
  await until(async () => (await countWaiters()) === 3, 'three replicas in the queue')
  expect(replicas.map(({ stdout }) => stdout)).toEqual(['', '', ''])
  await lease.release()
  const results = await Promise.all(replicas.map((replica) => replica.ended))
  expect(results.map(({ stderr }) => stderr).join('')).toBe('')
  const done = 'the schema is up to date\n'
  expect(results.map(({ stdout }) => stdout).sort()).toEqual(['migrating\n', done, done])
})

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

  const yaml = readRecipe('leader-deployment')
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

  const callbacks = readRecipe('leader-callbacks')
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

const SHARD_CONSUMER = `
  import { once } from 'node:events'
  export async function consume(shard, { signal }) {
    console.log('start', shard)
    await once(signal, 'abort')
    console.log('stop', shard)
  }`

const fixedShard = readRecipe('fixed-shard')
test('a second worker of a fixed shard stays on standby', async () => {
  const start = (host: string, shard: string): Program =>
    new Host(host)
      .writeFile('consumer.mjs', SHARD_CONSUMER)
      .runExample(fixedShard, { SHARD: shard })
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
const sharding = readRecipe('shard-rebalancing')
test('three workers share the shards, and take over from a killed and a stopped one', async () => {
  const code = sharding.replace('prefix:', "ttl: '5s', prefix:").replace('(1000)', '(100)')
  const workers = createThreeHosts().map((host) =>
    host.writeFile('consumer.mjs', SHARD_CONSUMER).runExample(code),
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

const webServer = readRecipe('one-request-per-user')
test('one request at a time for each user, in several web servers', async () => {
  const ports = await Promise.all([freePort(), freePort(), freePort()])
  for (const [index, host] of createThreeHosts().entries())
    host.runExample(webServer, { PORT: String(ports[index]) })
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
  const code = webServer.replace('await guard.set(', `${awaitLoss} $&`)
  const program = host.runExample(
    `${code}\nserver.on('listening', () => console.log('listening'))`,
    {
      PORT: String(port),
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

const reservation = readRecipe('seat-reservation')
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
    const program = host.writeFile('orders.mjs', ORDERS).runExample(code, { PORT: String(port) })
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
    const shop = await startShop(new Host('one'), reservation.replace('isSold(seat)', stalledCheck))
    const customer = request(`http://127.0.0.1:${shop.port}/seats/12/reserve`, { method: 'POST' })
    customer.on('error', () => {}).end()
    await shop.program.waitForStdout('granted')
    expect(await locks.admin.inspect('seat:12')).toBeDefined()
    customer.destroy()
    await until(async () => !(await locks.admin.inspect('seat:12')), 'the release')
  })

  test('does not sell the seat twice after a reservation has expired', async () => {
    const [firstHost, secondHost] = createThreeHosts()
    const shortLived = await startShop(firstHost, reservation.replaceAll(/'10?m'/g, "'2s'"))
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

const workflow = readRecipe('deploy-workflow')
describe('a deploy lock across CI steps', () => {
  /** Runs each step in its own shell, as GitHub Actions does, and returns their results. */
  async function runPipeline(host: Host, deploy = 'true'): Promise<ExitResult[]> {
    const record = (step: string): string =>
      `${REDIS_COMMAND} rpush steps "${step} $HOSTNAME" > /dev/null`
    host
      .writeScript('migrate.sh', record('migrate'))
      .writeScript('deploy.sh', `${record('deploy')}; ${deploy}`)
      .writeFile('env', '')
    const jobEnv = { HOLDFAST_URL: /HOLDFAST_URL: "(.*)"/.exec(workflow)![1], GITHUB_ENV: 'env' }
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
        .runExample(code + driver),
    )
    const results = await Promise.all(programs.map((program) => program.ended))
    expect(results.map(({ code, stderr }) => ({ code, stderr }))).toEqual(
      results.map(() => ({ code: 0, stderr: '' })),
    )
    return results.flatMap(({ stdout }) => stdout.split('\n').filter((line) => line !== ''))
  }

  const payment = readRecipe('idempotent-payment')
  test('a payment runs once', async () => {
    const provider = `export const charge = async ({ idempotencyKey }) => console.log(idempotencyKey)`
    expect(await runOnThreeHosts(payment, 'provider.mjs', provider)).toEqual(['invoice:42'])
  })

  const cache = readRecipe('cache-stampede')
  test('a cache is filled once', async () => {
    const pricesModule = `export async function makePrices() { console.log('makes'); await new Promise((done) => setTimeout(done, 200)); return 7 }`
    const driver = `\nconst all = await Promise.all([prices(), prices()]); if (all.join() !== '7,7') throw all; process.exit()`
    expect(await runOnThreeHosts(cache, 'prices.mjs', pricesModule, driver)).toEqual(['makes'])
  })

  const throttle = readRecipe('throttle-webhook')
  test('a throttle sends one webhook for each customer, even after the sender has exited', async () => {
    const webhooks = `export const sendWebhook = async (customer) => console.log(customer)`
    const driver = `\nfor (const each of ['ada', 'bob', 'ada']) await notify(each); await locks.close()`
    expect((await runOnThreeHosts(throttle, 'webhooks.mjs', webhooks, driver)).sort()).toEqual([
      'ada',
      'bob',
    ])
    expect(await locks.tryAcquire('webhook:ada')).toBeUndefined()
  })

  const paidApiRecipe = readRecipe('concurrency-limit')
  test('two calls to a paid API at a time', async () => {
    const api = `import { work } from './counts.mjs'\nexport const ask = () => work('calls')`
    const driver = `\nconsole.log(Math.max(...(await Promise.all([1, 2, 3, 4].map(askInTurn)))) <= 2); process.exit()`
    expect(await runOnThreeHosts(paidApiRecipe, 'paid-api.mjs', api, driver)).toEqual([
      'true',
      'true',
      'true',
    ])
  })

  const tenants = readRecipe('bullmq-tenants')
  test('one job at a time for each tenant', async () => {
    const mail = `import { work } from './counts.mjs'
      export const send = async ({ data }) => console.log('sent', data.tenant, await work(data.tenant))`
    const hosts = createThreeHosts().map((host) =>
      host.writeFile('counts.mjs', COUNTER_MODULE).writeFile('mail.mjs', mail).runExample(tenants),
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

describe('operating and testing a job', () => {
  const commands = readRecipe('job-commands')
  test('each command works', async () => {
    const [host] = createThreeHosts()
    const job = locks.job('invoices', { cron: '@yearly' }, () => {}).start()
    onTestFinished(job.stop)
    await until(() => locks.admin.inspectJob('invoices').then(Boolean), 'the job')
    const outputs: string[] = []
    for (const line of commands.trim().split('\n'))
      outputs.push((await host.sh(line, { HOLDFAST_URL: server.url }).ended).stdout)
    expect(outputs).toEqual(
      ['is paused', 'is resumed', 'has started on', 'is removed'].map((text) =>
        expect.stringMatching(`^invoices ${text}`),
      ),
    )
  })

  const rerun = readRecipe('job-rerun')
  test('an earlier night runs again', async () => {
    const [host] = createThreeHosts()
    const nights: Date[] = []
    const job = locks
      .job('invoices', { cron: '0 2 * * *' }, ({ scheduledAt }) => nights.push(scheduledAt))
      .start()
    onTestFinished(job.stop)
    await until(() => locks.admin.inspectJob('invoices').then(Boolean), 'the job')
    expect(await host.sh(rerun, { HOLDFAST_URL: server.url }).ended).toMatchObject({ code: 0 })
    expect(nights).toContainEqual(new Date('2026-01-05T02:00Z'))
  })

  const unitTest = readRecipe('job-unit-test')
  test('the unit test passes', async () => {
    const [host] = createThreeHosts()
    host.writeFile('job.test.mts', unitTest)
    const vitest = [
      process.execPath,
      'node_modules/vitest/vitest.mjs',
      'run',
      '--testTimeout=60000',
    ]
    expect(await host.start(vitest).ended).toMatchObject({
      code: 0,
      stdout: expect.stringContaining('1 passed'),
    })
  })
})

/** The `connect` of a recipe that runs in the test's process. */
const connectForTest = (target: string | Redis) => closeAfterTest(connect(target))

describe('renewing and releasing by workflow ID', () => {
  const recipe = readRecipe('workflow-id')
  const load = () =>
    runModule<'acquireFor' | 'renewFor' | 'releaseFor'>(recipe, {
      Redis,
      connect: (redis: Redis) => connectForTest(closeAfterTest(redis)),
    })

  test('works in another process, and never affects the lease of another ID', async () => {
    const [host] = createThreeHosts()
    host.writeFile(
      'step.mjs',
      `${recipe}\nconsole.log(await acquireFor('site', 'a')); redis.disconnect()`,
    )
    expect(await host.sh('node step.mjs').ended).toMatchObject({ code: 0, stdout: 'true\n' })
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
  const recipe = readRecipe('renew-on-progress')

  test('excludes a rival during each batch, and then releases', async () => {
    const rivals: unknown[] = []
    const saveBatch = async () => rivals.push(await locks.tryAcquire('import'))
    const { importAll } = await runModule<'importAll'>(recipe, {
      connect: connectForTest,
      saveBatch,
    })
    await importAll([1, 2])
    expect(rivals).toEqual([undefined, undefined])
    await locks.run('import', { wait: 0 }, () => {})
  })

  test('lets a rival in when the input hangs, and saves nothing afterwards', async () => {
    const saveBatch = vi.fn<() => void>()
    const { importAll } = await runModule<'importAll'>(recipe.replace(`'1m'`, `'1s'`), {
      connect: connectForTest,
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
      connect: () => connect(backend, { runtime }),
      saveBatch: (ms: number) => new Promise<void>((resolve) => runtime.after(ms, resolve)),
    })
    await time.runUntilSettled(importAll([59_000, 59_000, 59_000]))
    await expect(time.runUntilSettled(importAll([59_000, 61_000]))).rejects.toMatchObject({
      code: 'LEASE_LOST',
    })
  })
})

describe('learning the role at startup', () => {
  const recipe = readRecipe('leader-or-follower')

  const createHost = (name: string, code = recipe): Host =>
    new Host(name)
      .writeFile('scheduler.mjs', 'export const scheduler = { start() {}, stop() {} }')
      // No role may depend on the fallback timer here.
      .writeFile('main.mjs', code.replace('20_000', '3_600_000'))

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
    const shortLived = recipe.replace('campaign({', `$& ttl: '2s',`)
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

describe('failing open', () => {
  const recipe = readRecipe('fail-open')
  async function load(url: string, wait: string) {
    const scope = { connect: () => connectForTest(url), console: { warn() {} } }
    const code = recipe.replace(`'2s'`, `'${wait}'`)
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
