/** Runs the documented cron jobs, job commands and migration on three hosts. */

import { describe, expect, onTestFinished, test } from 'vitest'
import { readSnippet } from '../../../tools/docs/pages.ts'
import { createThreeHosts, type Host, type Program } from '../../harness/helpers/host.ts'
import { NOON_TIME_ZONE } from '../../harness/helpers/jobs.ts'
import { until } from '../../harness/helpers/until.ts'
import { startSharedRedis } from './helpers/shared-redis.ts'

const {
  server,
  database,
  locks,
  redisCommand,
  withTestServer,
  readExample,
  findHelpExample,
  countWaiters,
} = await startSharedRedis()

/** Reads a crontab: its variables, and its only job. */
function parseCrontab(text: string): { readonly env: NodeJS.ProcessEnv; readonly job: string } {
  const variables = [...text.matchAll(/^(\w+)=(.*)$/gm)].map(
    ([, name, value]) => [name!, value!] as const,
  )
  const jobs = [...text.matchAll(/^(?:[\d*/,-]+ ){5}(.+)$/gm)].map(([, job]) => job!)
  expect(jobs.length).toBe(1)
  return { env: Object.fromEntries(variables), job: jobs[0]! }
}

describe('a cron job once on three hosts', () => {
  /** @param start the job on one host */
  async function expectRunsOnce(start: (host: Host) => Program): Promise<void> {
    const hosts = createThreeHosts()
    const report = `${redisCommand} rpush ran done > /dev/null`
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
    withTestServer(readSnippet('crontab-report'))
      .replace("'0 3 * * *'", '@daily')
      .replace('Europe/Berlin', NOON_TIME_ZONE),
  )
  test('by a crontab', async () => {
    await expectRunsOnce((host) => host.sh(job, env))
  })

  const hourly = parseCrontab(atNoon(withTestServer(readSnippet('crontab-sync'))))
  test('by the crontab of the guide', async () => {
    await expectRunsOnce((host) => host.sh(hourly.job.replace('sync.sh', 'job.sh'), hourly.env))
  })

  const cronJob = withTestServer(readSnippet('kubernetes-cronjob'))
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
    const countStart = `${redisCommand} incr begun > $HOME/count; test $(cat $HOME/count)`
    const [first, ...others] = createThreeHosts().map((host) =>
      host.writeScript(
        'report.sh',
        `${countStart} != 1 || exit 3; ${countStart} != 3 || sleep 600; ${redisCommand} rpush ran done > /dev/null`,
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

describe('operating and testing a job', () => {
  const commands = withTestServer(readSnippet('job-commands'))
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

  const rerun = withTestServer(readSnippet('job-rerun'))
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

  const unitTest = withTestServer(readSnippet('job-unit-test'))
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
