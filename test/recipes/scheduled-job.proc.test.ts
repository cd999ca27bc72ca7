/** Three replicas run the recipe for a nightly job, as it is on the page. In each bad night, the report is made, and made once. */
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import type { Locks } from '../../src/index.ts'
import { connect } from '../../src/index.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { until } from '../cli/helpers/until.ts'
import { RECIPE_SERVER } from '../../tools/docs/pages.ts'
import { FakeClock } from '../../harness/clocks/fake-clock.ts'
import { DatabaseServer, POSTGRES } from '../../harness/servers/database.ts'
import { closeAfterTest } from '../helpers/cleanup.ts'
import { freePort } from '../../harness/servers/free-port.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import type { Program } from './helpers/host.ts'
import { Host, createThreeHosts } from './helpers/host.ts'
import { NIGHTLY_JOB_RECIPES } from './helpers/schedulers.ts'
import { DAILY, NOON_TIME_ZONE } from '../helpers/jobs.ts'

/** Somebody who reads the log at night should see no stack trace if nothing is wrong. */
const STACK = /^\s+at /m

/** Our warnings, and errors. Other output is allowed: a scheduler may warn about a late tick. */
const OWN_OUTPUT = /holdfast|Error\b/i

/** Each night has names of its own. */
let count = 0

class Night {
  readonly replicas: Program[] = []
  readonly #url: string
  readonly #prefix = `${(count += 1)}:`
  readonly #folder = mkdtempSync(join(tmpdir(), 'holdfast-night-'))
  readonly #hosts: readonly Host[]

  /** @param every how often the report is due */
  constructor(url: string, scheduler: string, every = '1d') {
    this.#url = url
    onTestFinished(() => rmSync(this.#folder, { recursive: true, force: true }))
    const one = new Host('one')
    this.#hosts = url.startsWith('file:') ? [one, one, one] : createThreeHosts()
    const code = programOf({ scheduler, url, prefix: this.#prefix, every })
    for (const host of new Set(this.#hosts))
      host.writeFile('package.json', '{ "type": "module" }').compile(code)
  }

  /** Lets the reports go on that wait for this. */
  allow(what: 'paper' | 'end'): void {
    writeFileSync(join(this.#folder, what), '')
  }

  /** What the replicas have done, in order: `begins`, `made`. */
  get log(): string[] {
    const path = join(this.#folder, 'log')
    return existsSync(path) ? readFileSync(path, 'utf8').trim().split('\n') : []
  }

  get said(): string {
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
    for (const [at, host] of this.#hosts.entries()) {
      host.writeFile('report.mjs', report).writeFile('report.js', report)
      this.replicas.push(host.start([process.execPath, 'program.mjs'], at === 2 ? env : {}))
    }
    return this
  }

  /** Waits until a living replica has begun the report. */
  async begun(): Promise<Program> {
    const atWork = (): Program | undefined =>
      this.replicas.find(({ isRunning, stdout }) => isRunning && stdout.includes('begins'))
    await this.until(() => atWork() !== undefined)
    return atWork()!
  }

  until(condition: () => boolean): Promise<void> {
    return until(
      condition,
      () => `the next step after ${this.log.join()}. The replicas say: ${this.said}`,
    )
  }

  connect(): Locks {
    return closeAfterTest(connect(this.#url, { prefix: this.#prefix }))
  }
}

/** The recipe with a schedule that fires each second, and with a short lease, which shows soon that a process has died. */
function programOf({
  scheduler,
  url,
  prefix,
  every,
}: Readonly<Record<'scheduler' | 'url' | 'prefix' | 'every', string>>): string {
  const changes = [
    [
      new RegExp(`'${RECIPE_SERVER}'(?:, \\{(.*?)\\})?`),
      `'${url}', { ttl: '5s', prefix: '${prefix}',$1 }`,
    ],
    ["'*/10 3-5 * * *'", "'* * * * * *'"],
    ["every: '1d'", `every: '${every}'`],
    ['Europe/Berlin', every === '1d' ? NOON_TIME_ZONE : 'UTC'],
  ] as const
  return changes.reduce((code, [from, to]) => {
    expect(code).toMatch(from)
    return code.replace(from, to)
  }, NIGHTLY_JOB_RECIPES[scheduler]!)
}

/** Lets the report end, and checks that nobody makes it again. */
async function isMade(night: Night): Promise<void> {
  night.allow('end')
  await night.until(() => night.log.includes('made'))
  const locks = night.connect()
  await until(
    async () => (await locks.inspectJob('report'))?.lastSuccess !== undefined,
    'the record of the success',
  )
  expect(await locks.job('report', DAILY, () => {}).run()).toMatchObject({ status: 'done' })
  expect(night.log.filter((line) => line === 'made')).toHaveLength(1)
}

interface Place {
  readonly url: string
  /** Nobody reaches the server until `back`. */
  readonly leave?: () => Promise<void>
  readonly back?: () => void
  /** Kills the server, and starts it again. */
  readonly restart?: () => Promise<void>
  readonly end: () => Promise<unknown>
}

async function behindWire(
  server: { readonly port: number; end(): Promise<void> },
  urlOf: (port: number) => string,
  restart: () => Promise<void>,
): Promise<Place> {
  const wire = await TcpProxy.start(server.port)
  return {
    url: urlOf(wire.port),
    leave: async () => wire.redirect(await freePort()),
    back: () => wire.redirect(server.port),
    restart,
    end: () => Promise.all([wire.end(), server.end()]),
  }
}

const PLACES: Readonly<Record<string, () => Promise<Place>>> = {
  async redis() {
    const server = await RedisServer.start('--appendonly', 'yes')
    const restart = async (): Promise<void> => {
      await server.kill()
      await server.start()
    }
    return behindWire(server, (port) => `redis://127.0.0.1:${port}`, restart)
  },
  async postgres() {
    const server = await DatabaseServer.start(POSTGRES)
    return behindWire(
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
const kinds = Object.keys(PLACES).filter(
  (kind) => kind !== 'postgres' || !DatabaseServer.isMissing(POSTGRES),
)

const rows = [
  ...kinds.map((kind) => [kind, 'croner'] as const),
  ['redis', 'node-cron'],
  ['redis', 'NestJS'],
] as const

describe.each(rows)('%s, %s: the nightly report is made once,', (kind, scheduler) => {
  let place: Place
  beforeAll(async () => {
    place = await PLACES[kind]!()
  })
  afterAll(() => place.end())
  const evening = (): Night => {
    const night = new Night(place.url, scheduler)
    night.allow('paper')
    return night
  }

  test('and a clock that is an hour wrong changes nothing', async () => {
    const fakeClock = FakeClock.create()
    if (fakeClock) closeAfterTest(fakeClock).jump(3_600_000)
    const night = evening().start(fakeClock?.env)
    await night.begun()
    await isMade(night)
    expect(night.log).toEqual(['begins', 'made'])
    expect(night.said).not.toMatch(OWN_OUTPUT)
  })

  test('though its replica is killed', async () => {
    const night = evening().start()
    const first = await night.begun()
    first.kill('SIGKILL')
    await first.ended
    await night.begun()
    await isMade(night)
    expect(night.said).not.toMatch(OWN_OUTPUT)
  })

  test('though its replica freezes, which is told when it wakes up', async () => {
    const night = evening().start()
    const first = await night.begun()
    first.kill('SIGSTOP')
    await night.until(() => night.log.length === 2)
    first.kill('SIGCONT')
    await night.until(() => first.stderr.includes('HOLDFAST_LEASE_LOST'))
    await isMade(night)
    expect(night.said).not.toMatch(STACK)
  })

  test('though a deploy ends its replica, or all of them at once, and no log has a stack trace', async () => {
    const night = evening().start()
    const first = await night.begun()
    first.kill('SIGTERM')
    await first.ended
    expect(first.stderr).toContain('HOLDFAST_JOB_INTERRUPTED')
    await night.begun()
    for (const each of night.replicas) each.kill('SIGTERM')
    await Promise.all(night.replicas.map(({ ended }) => ended))
    night.start()
    await night.begun()
    await isMade(night)
    expect(night.said).not.toMatch(STACK)
  })

  test('though it fails at first, and each failure is reported', async () => {
    const night = new Night(place.url, scheduler).start()
    await night.until(() => night.log.length >= 3)
    night.allow('paper')
    await isMade(night)
    expect(night.replicas.map(({ isRunning }) => isRunning)).toEqual([true, true, true])
    // A replica reports its failure after it has released the lock.
    await expect.poll(() => night.said.split('Error: no paper')).toHaveLength(night.log.length - 1)
  })

  test('and a report that takes longer than its period is never made twice at the same time', async () => {
    const night = new Night(place.url, scheduler, '1s')
    night.allow('paper')
    night.start()
    await night.begun()
    // Meanwhile, the schedule fires again.
    await sleep(2000)
    expect(night.log).toEqual(['begins'])
    night.allow('end')
    await night.until(() => night.log.length >= 6)
    expect(night.log.slice(0, 6)).toEqual(['begins', 'made', 'begins', 'made', 'begins', 'made'])
  })

  test.skipIf(kind === 'file')(
    'though the server of the locks restarts in the middle',
    async () => {
      const night = evening().start()
      await night.begun()
      await place.restart!()
      await isMade(night)
      expect(night.said).not.toMatch(STACK)
    },
  )

  test.skipIf(kind === 'file')('though nobody reaches that server at first', async () => {
    await place.leave!()
    const night = evening().start()
    await night.until(() =>
      night.replicas.every(({ stderr }) => stderr.includes('HOLDFAST_JOB_SKIPPED')),
    )
    place.back!()
    await night.begun()
    await isMade(night)
    expect(night.said).not.toMatch(STACK)
  })
})
