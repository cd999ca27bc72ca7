/** An operator and three replicas of a job, each in its own process, on Redis and etcd. */

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { connect, type ConnectOptions, type Locks } from '../../src/index.ts'
import { BACKEND_SERVERS, type BackendServer } from '../harness/helpers/backend-servers.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { CliSandbox } from '../harness/helpers/cli.ts'
import { DAILY } from '../harness/helpers/jobs.ts'

const LIBRARY = JSON.stringify(pathToFileURL(resolve('dist/index.js')).href)
/** Reports each run to the test, which then tells it to succeed or to fail. */
const REPLICA = `
  import { once } from 'node:events'
  import { connect } from ${LIBRARY}
  const { url, name, schedule, start, options } = JSON.parse(process.argv[1])
  const locks = connect(url, options)
  locks.job(name, schedule, async ({ scheduledAt, attempt, isTriggered }) => {
    process.send({ scheduledAt, attempt, isTriggered })
    const [outcome] = await once(process, 'message')
    if (outcome === 'fail') throw new Error('no paper')
  }).start(start)`

interface Run {
  readonly scheduledAt: string
  readonly attempt: number
  readonly isTriggered: boolean
  readonly pid: number
  end(outcome: 'succeed' | 'fail' | 'crash'): void
}

describe.each(BACKEND_SERVERS.filter(([kind]) => /^(redis|etcd)$/.test(kind)))('%s', (_, start) => {
  let server: BackendServer
  beforeAll(async () => void (server = await start()))
  afterAll(() => server.end())

  function createService(name: string, options: ConnectOptions = {}) {
    const runs: Run[] = []
    const { admin }: Locks = closeAfterTest(connect(server.url))
    const inspect = () => admin.inspectJob(name)
    /** Starts three replicas, and returns a function that kills them. */
    async function deploy(
      schedule: { cron: string },
      startOptions = {},
    ): Promise<() => Promise<unknown>> {
      const config = JSON.stringify({
        url: server.url,
        name,
        schedule,
        start: startOptions,
        options,
      })
      const children = [1, 2, 3].map(() => {
        const child = spawn(process.execPath, ['--input-type=module', '-e', REPLICA, config], {
          stdio: ['ignore', 'ignore', 'ignore', 'ipc'],
        })
        const end: Run['end'] = (outcome) =>
          outcome === 'crash' ? child.kill('SIGKILL') : child.send(outcome)
        child.on('message', (run) => runs.push({ ...(run as Run), pid: child.pid!, end }))
        onTestFinished(() => void child.kill('SIGKILL'))
        return child
      })
      await expect.poll(async () => (await inspect())?.schedule).toContain(schedule.cron)
      return () =>
        Promise.all(children.map((child) => (child.kill('SIGKILL'), once(child, 'exit'))))
    }
    async function waitForRun(count: number): Promise<Run> {
      await expect.poll(() => runs.length).toBe(count)
      return runs.at(-1)!
    }
    return { runs, admin, inspect, deploy, waitForRun }
  }

  test('the command says where a trigger has started, and one during that run follows it', async () => {
    const { runs, inspect, deploy, waitForRun } = createService('follow', { ttl: '5m' })
    const sandbox = new CliSandbox(server.url)
    const trigger = (wait: string) =>
      sandbox.start(['job', 'trigger', 'follow', '--wait', wait, '--url', server.url]).ended
    await deploy(DAILY)
    const { stdout } = await trigger('2m')
    const first = await waitForRun(1)
    expect(stdout).toMatch(
      new RegExp(`^follow has started on \\S+ pid ${first.pid} .*: attempt 1 for `),
    )
    expect((await trigger('0')).stdout).toMatch(
      new RegExp(
        `has not started; the run in progress on \\S+ pid ${first.pid} .* has to end first`,
      ),
    )
    expect(runs).toHaveLength(1)
    first.end('succeed')
    ;(await waitForRun(2)).end('succeed')
    await expect.poll(inspect).toMatchObject({
      lastSuccess: { attempt: 2 },
      currentRun: undefined,
      pendingTrigger: undefined,
    })
    expect(runs).toMatchObject(
      [1, 2].map((attempt) => ({ attempt, isTriggered: true, scheduledAt: first.scheduledAt })),
    )
  })

  test('a crash in a triggered run uses up the trigger, and is retried as any failure is', async () => {
    const { runs, admin, inspect, deploy, waitForRun } = createService('crash', { ttl: '6s' })
    await deploy(DAILY, { backoff: 10 })
    await admin.triggerJob('crash')
    const crashed = await waitForRun(1)
    crashed.end('crash')
    await expect.poll(() => runs.length, { timeout: 120_000 }).toBe(2)
    runs[1]!.end('succeed')
    await expect.poll(inspect).toMatchObject({
      lastSuccess: { attempt: 2, isTriggered: true },
      lastFailure: { attempt: 1, isTriggered: true, owner: { pid: crashed.pid } },
      pendingTrigger: undefined,
    })
    expect(runs).toHaveLength(2)
  })

  test('a pause during the backoff holds back the retry, also after a deploy', async () => {
    const { runs, admin, inspect, deploy, waitForRun } = createService('backoff')
    const killAll = await deploy(DAILY, { backoff: '1h' })
    await admin.triggerJob('backoff')
    ;(await waitForRun(1)).end('fail')
    await expect.poll(inspect).toMatchObject({ nextRetry: { attempt: 2, maxAttempts: 3 } })
    await admin.pauseJob('backoff')
    await killAll()
    // For these replicas, the retry is overdue. The expression differs, so the test sees them start.
    await deploy({ ...DAILY, cron: '0 0 * * *' }, { backoff: 1 })
    await admin.triggerJob('backoff')
    ;(await waitForRun(2)).end('fail')
    await expect
      .poll(inspect)
      .toMatchObject({ lastFailure: { attempt: 2 }, currentRun: undefined, nextRetry: undefined })
    expect(runs.map(({ isTriggered }) => isTriggered)).toEqual([true, true])
    await admin.resumeJob('backoff')
    expect(await waitForRun(3)).toMatchObject({ attempt: 3, isTriggered: true })
  })
})

test('a started job keeps less than 20 kB', async () => {
  const program = `
    import { connect } from ${LIBRARY}
    const locks = connect('memory:')
    const measure = () => (gc(), process.memoryUsage().heapUsed)
    const before = measure()
    for (let id = 0; id < 300; id += 1) locks.job('digest:' + id, { cron: (id % 60) + ' 3 1 1 *' }, () => {}).start()
    while (!(await locks.admin.inspectJob('digest:299'))) await new Promise(setImmediate)
    process.send((measure() - before) / 300, () => process.exit())`
  const child = spawn(process.execPath, ['--expose-gc', '--input-type=module', '-e', program], {
    stdio: ['ignore', 'ignore', 'inherit', 'ipc'],
  })
  const [bytes] = (await once(child, 'message')) as [number]
  expect(bytes).toBeLessThan(20_000)
})
