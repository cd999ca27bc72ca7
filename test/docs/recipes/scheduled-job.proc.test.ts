/**
 * Three replicas run the recipe for a nightly job, as it is on the page. In each bad night, the
 * report is made, and made once.
 */

import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { connect, type Locks } from '../../../src/index.ts'
import { RECIPE_SERVER, readSnippet } from '../../../tools/docs/pages.ts'
import { FakeClock } from '../../harness/clocks/fake-clock.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { createThreeHosts, Host, type Program } from '../../harness/helpers/host.ts'
import { until } from '../../harness/helpers/until.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { DatabaseServer, POSTGRES } from '../../harness/servers/database.ts'
import { freePort } from '../../harness/servers/free-port.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { NIGHTLY, adaptNightlyJob, makeReportDue } from './helpers/nightly-job.ts'

const RECIPE = readSnippet('nightly-job')

/** An operator should see no stack trace in the log if nothing is wrong. */
const STACK_TRACE = /^\s+at /m

/** Each night has names of its own. */
let scenarioCount = 0

interface ScenarioOptions {
  readonly cron?: string
  readonly ttl?: string
}

/** Only for the tests that wait for a lease to expire. */
const SHORT_LEASE = { ttl: '5s' }

class NightlyScenario {
  readonly replicas: Program[] = []
  readonly #url: string
  readonly #prefix = `${(scenarioCount += 1)}:`
  readonly #folder = mkdtempSync(join(tmpdir(), 'holdfast-night-'))
  readonly #hosts: readonly Host[]

  constructor(url: string, { cron = NIGHTLY.cron, ttl = '15s' }: ScenarioOptions = {}) {
    this.#url = url
    onTestFinished(() => rmSync(this.#folder, { recursive: true, force: true }))
    const localHost = new Host('one')
    this.#hosts = url.startsWith('file:') ? [localHost, localHost, localHost] : createThreeHosts()
    const code = adaptNightlyJob(RECIPE)
      .replace(`'${RECIPE_SERVER}', {`, `'${url}', { ttl: '${ttl}', prefix: '${this.#prefix}',`)
      .replace(NIGHTLY.cron, cron)
    for (const host of new Set(this.#hosts)) host.writeFile('program.mjs', code)
  }

  /** Lets the reports go on that wait for this. */
  allow(step: 'paper' | 'end'): void {
    writeFileSync(join(this.#folder, step), '')
  }

  /** What the replicas have done, in order: `begins`, `made`. */
  get log(): string[] {
    const path = join(this.#folder, 'log')
    return existsSync(path) ? readFileSync(path, 'utf8').trim().split('\n') : []
  }

  get stderr(): string {
    return this.replicas.map(({ stderr }) => stderr).join('')
  }

  /** Starts the replicas. @param env of the last one */
  start(env: NodeJS.ProcessEnv = {}): this {
    const report = `import { appendFileSync, existsSync } from 'node:fs'
      const log = (what) => appendFileSync('${this.#folder}/log', what + '\\n')
      export async function makeReport({ signal }) {
        log('begins')
        console.log('begins')
        if (!existsSync('${this.#folder}/paper')) throw new Error('no paper')
        while (!existsSync('${this.#folder}/end')) {
          await new Promise((done) => setTimeout(done, 20))
          signal.throwIfAborted()
        }
        log('made')
      }`
    for (const [index, host] of this.#hosts.entries()) {
      host.writeFile('report.mjs', report)
      this.replicas.push(host.start([process.execPath, 'program.mjs'], index === 2 ? env : {}))
    }
    return this
  }

  /** Waits until a living replica has begun the report. */
  async waitForRun(): Promise<Program> {
    const findWorkingReplica = (): Program | undefined =>
      this.replicas.find(({ isRunning, stdout }) => isRunning && stdout.includes('begins'))
    await this.until(() => findWorkingReplica() !== undefined)
    return findWorkingReplica()!
  }

  until(condition: () => boolean): Promise<void> {
    return until(
      condition,
      () => `the next step after ${this.log.join()}. The replicas say: ${this.stderr}`,
    )
  }

  connect(): Locks {
    return closeAfterTest(connect(this.#url, { prefix: this.#prefix }))
  }
}

/** Lets the report end, and checks that nobody makes it again. */
async function expectReportMadeOnce(scenario: NightlyScenario): Promise<void> {
  scenario.allow('end')
  await scenario.until(() => scenario.log.includes('made'))
  const locks = scenario.connect()
  await until(
    async () => (await locks.admin.inspectJob('report'))?.lastSuccess !== undefined,
    'the record of the success',
  )
  expect(await locks.job('report', NIGHTLY, () => {}).run()).toMatchObject({ status: 'done' })
  expect(scenario.log.filter((line) => line === 'made')).toHaveLength(1)
}

interface TestServer {
  readonly url: string
  /** Makes the server unreachable until `heal`. */
  readonly partition?: () => Promise<void>
  readonly heal?: () => void
  /** Kills the server, and starts it again. */
  readonly restart?: () => Promise<void>
  readonly end: () => Promise<unknown>
}

async function startBehindProxy(
  server: { readonly port: number; end(): Promise<void> },
  toUrl: (port: number) => string,
  restart: () => Promise<void>,
): Promise<TestServer> {
  const proxy = await TcpProxy.start(server.port)
  return {
    url: toUrl(proxy.port),
    partition: async () => proxy.redirect(await freePort()),
    heal: () => proxy.redirect(server.port),
    restart,
    end: () => Promise.all([proxy.end(), server.end()]),
  }
}

const TEST_SERVERS: Readonly<Record<string, () => Promise<TestServer>>> = {
  async redis() {
    const server = await RedisServer.start('--appendonly', 'yes')
    const restart = async (): Promise<void> => {
      await server.kill()
      await server.start()
    }
    return startBehindProxy(server, (port) => `redis://127.0.0.1:${port}`, restart)
  },
  async postgres() {
    const server = await DatabaseServer.start(POSTGRES)
    return startBehindProxy(
      server,
      (port) => `postgres://test@127.0.0.1:${port}/postgres`,
      () => server.crash(),
    )
  },
  async file() {
    const folder = mkdtempSync(join(tmpdir(), 'holdfast-nights-'))
    return {
      url: `file:${folder}`,
      end: async () => rmSync(folder, { recursive: true, force: true }),
    }
  },
}
const kinds = Object.keys(TEST_SERVERS).filter(
  (kind) => kind !== 'postgres' || !DatabaseServer.isMissing(POSTGRES),
)

describe.each(kinds)('%s: the nightly report is made once,', (kind) => {
  let testServer: TestServer
  beforeAll(async () => {
    testServer = await TEST_SERVERS[kind]!()
  })
  afterAll(() => testServer.end())
  async function createScenario({
    hasPaper = true,
    ...options
  }: ScenarioOptions & { hasPaper?: boolean } = {}): Promise<NightlyScenario> {
    const scenario = new NightlyScenario(testServer.url, options)
    if (hasPaper) scenario.allow('paper')
    await makeReportDue(scenario.connect())
    return scenario
  }

  test('and a clock that is ahead changes nothing', async () => {
    const fakeClock = FakeClock.create()
    // With file:, each replica's clock is also the server's. An hour would expire the record of the
    // reset, which lasts 15 minutes, if that replica is the first to read it.
    if (fakeClock) closeAfterTest(fakeClock).jump(kind === 'file' ? 600_000 : 3_600_000)
    const scenario = (await createScenario()).start(fakeClock?.env)
    await scenario.waitForRun()
    await expectReportMadeOnce(scenario)
    expect(scenario.log).toEqual(['begins', 'made'])
    expect(scenario.stderr).toBe('')
  })

  test('though its replica is killed', async () => {
    const scenario = (await createScenario(SHORT_LEASE)).start()
    const first = await scenario.waitForRun()
    first.kill('SIGKILL')
    await first.ended
    await scenario.waitForRun()
    await expectReportMadeOnce(scenario)
    expect(scenario.stderr.match(/HOLDFAST_.*/g)).toEqual([expect.stringContaining('has crashed')])
  })

  test('though its replica is paused, and learns of the loss when it resumes', async () => {
    const scenario = (await createScenario(SHORT_LEASE)).start()
    const first = await scenario.waitForRun()
    first.kill('SIGSTOP')
    await scenario.until(() => scenario.log.length === 2)
    first.kill('SIGCONT')
    await scenario.until(() => first.stderr.includes('failed in triggered attempt 1'))
    await expectReportMadeOnce(scenario)
    expect(scenario.stderr).not.toMatch(STACK_TRACE)
  })

  test('though a deploy ends its replica, or all of them at once, and no log has a stack trace', async () => {
    const scenario = (await createScenario()).start()
    const first = await scenario.waitForRun()
    first.kill('SIGTERM')
    await first.ended
    expect(first.stderr).toContain('HOLDFAST_JOB_FAILED')
    await scenario.waitForRun()
    for (const replica of scenario.replicas) replica.kill('SIGTERM')
    await Promise.all(scenario.replicas.map(({ ended }) => ended))
    scenario.start()
    await scenario.waitForRun()
    await expectReportMadeOnce(scenario)
    expect(scenario.stderr).not.toMatch(STACK_TRACE)
  })

  test('though it fails at first, and each failure is reported', async () => {
    const scenario = (await createScenario({ hasPaper: false })).start()
    await scenario.until(() => scenario.log.length >= 3)
    scenario.allow('paper')
    await expectReportMadeOnce(scenario)
    expect(scenario.replicas.map(({ isRunning }) => isRunning)).toEqual([true, true, true])
    // A replica reports its failure after it has released the lock.
    await expect
      .poll(() => scenario.stderr.split(': no paper'))
      .toHaveLength(scenario.log.length - 1)
  })

  test('and a report that outlasts the next occurrence is never made twice at the same time', async () => {
    const scenario = new NightlyScenario(testServer.url, { cron: '* * * * * *' })
    scenario.allow('paper')
    scenario.start()
    await scenario.waitForRun()
    // Meanwhile, the job is due again.
    await sleep(2000)
    expect(scenario.log).toEqual(['begins'])
    scenario.allow('end')
    await scenario.until(() => scenario.log.length >= 6)
    expect(scenario.log.slice(0, 6)).toEqual(['begins', 'made', 'begins', 'made', 'begins', 'made'])
  })

  test.skipIf(kind === 'file')(
    'though the server of the locks restarts in the middle',
    async () => {
      const scenario = (await createScenario()).start()
      await scenario.waitForRun()
      await testServer.restart!()
      await expectReportMadeOnce(scenario)
      expect(scenario.stderr).not.toMatch(STACK_TRACE)
    },
  )

  test.skipIf(kind === 'file')('though that server is unreachable at first', async () => {
    const scenario = await createScenario()
    await testServer.partition!()
    scenario.start()
    await scenario.until(() =>
      scenario.replicas.every(({ stderr }) => stderr.includes('HOLDFAST_JOB_FAILED')),
    )
    testServer.heal!()
    await scenario.waitForRun()
    await expectReportMadeOnce(scenario)
    expect(scenario.stderr).not.toMatch(STACK_TRACE)
  })
})
