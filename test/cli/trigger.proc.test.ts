/** The exit code of `holdfast job trigger`, and its flags `--follow` and `--scheduled-at`. */

import { expect, test } from 'vitest'
import { connect, type JobContext } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { CliSandbox } from '../harness/helpers/cli.ts'

const YEARLY = { cron: '@yearly' }

/** Makes the job `x` known, with a replica that is not started yet. */
async function setUp(work: (context: JobContext) => unknown = () => {}) {
  const sandbox = new CliSandbox()
  const locks = closeAfterTest(connect(sandbox.url, { logger: { warn() {}, debug() {} } }))
  await locks.job('x', YEARLY, () => {}).run()
  const trigger = (...args: string[]) =>
    sandbox.start(['job', 'trigger', 'x', '--url', sandbox.url, ...args]).ended
  const untilPending = async (reason: string) => {
    await expect
      .poll(async () => (await locks.admin.inspectJob('x'))?.pendingTrigger?.reason, {
        timeout: 60_000,
      })
      .toBe(reason)
  }
  return { sandbox, locks, job: locks.job('x', YEARLY, work), trigger, untilPending }
}

test('--follow exits with the outcome of the chosen occurrence', async () => {
  const years: number[] = []
  const { job, trigger } = await setUp(async ({ scheduledAt }) => {
    await new Promise((resolve) => setTimeout(resolve, 1500))
    if (years.push(scheduledAt.getUTCFullYear()) === 1) throw new RangeError('no data')
  })
  job.start()
  expect(await trigger('--follow', '--scheduled-at', '2020-01-01T00:00Z')).toMatchObject({
    code: 1,
    stdout: expect.stringMatching(/for 2020-01-01T00:00:00Z, and has failed \(RangeError\)\n$/),
  })
  const { code, stdout } = await trigger('-f', '--json', '--scheduled-at', '2021-01-01 01:00:00+01')
  expect([code, JSON.parse(stdout).outcome, years]).toEqual([0, 'succeeded', [2020, 2021]])
})

test('without --follow, a failure that is reported exits with 1', async () => {
  const { sandbox, job, untilPending } = await setUp(() => Promise.reject(new Error('no data')))
  const args = ['job', 'trigger', 'x', '--url', sandbox.url, '--wait', '10m', '--reason', 'mine']
  const command = sandbox.start(args)
  await command.waitForStderr(/waiting/)
  await untilPending('mine')
  // Otherwise, the command could look while the attempt is running, and report only its start.
  process.kill(command.pid, 'SIGSTOP')
  await expect(job.run().finally(() => process.kill(command.pid, 'SIGCONT'))).rejects.toThrow(
    'no data',
  )
  expect(await command.ended).toMatchObject({
    code: 1,
    stdout: expect.stringContaining('has failed'),
  })
})

test.each([
  ['2021-01-02T00:00Z', /--scheduled-at is .* nearest are 2021-01-01T.* and 2022-01-01T/],
  ['2021-01-01T00:00', /use a valid time with its zone/],
  ['2021-01-01', /use a valid time with its zone/],
  ['2021-02-30T00:00Z', /use a valid time with its zone/],
  ['yesterday', /use a valid time with its zone/],
])('--scheduled-at %s is refused', async (time, message) => {
  const { trigger } = await setUp()
  expect(await trigger('--scheduled-at', time)).toMatchObject({
    code: 64,
    stderr: expect.stringMatching(message),
  })
})

test('--follow does not exit with 0 for a trigger that has timed out or was cancelled', async () => {
  const { locks, trigger, untilPending } = await setUp()
  expect(await trigger('--follow', '--wait', '0.5')).toMatchObject({ code: 75 })
  const followed = trigger('--follow', '--reason', 'mine')
  await untilPending('mine')
  await locks.admin.pauseJob('x')
  expect(await followed).toMatchObject({
    code: 1,
    stdout: expect.stringContaining('no longer pending'),
  })
})

test('--follow goes on with the trigger that has replaced its own', async () => {
  const { locks, job, trigger, untilPending } = await setUp()
  const followed = trigger('--follow', '--reason', 'mine')
  await untilPending('mine')
  await locks.admin.triggerJob('x')
  await job.run()
  expect(await followed).toMatchObject({
    code: 0,
    stdout: expect.stringContaining('has succeeded'),
  })
})

test('--follow reports a crash that no replica has recorded', async () => {
  const { sandbox, trigger, untilPending } = await setUp()
  const followed = trigger('--follow', '--reason', 'mine')
  await untilPending('mine')
  await sandbox.sh('x', 'kill -9 $PPID', '--cron', '@yearly', '--ttl', '2').ended
  expect(await followed).toMatchObject({ code: 1, stdout: expect.stringContaining('crashed') })
})

test('--follow waits for a run whose job is removed meanwhile', async () => {
  const { promise: removal, resolve } = Promise.withResolvers<void>()
  const { locks, job, trigger, untilPending } = await setUp(() => removal)
  const followed = trigger('--follow', '--reason', 'mine')
  await untilPending('mine')
  const running = job.run()
  await expect.poll(async () => (await locks.admin.inspectJob('x'))?.pendingTrigger).toBeUndefined()
  await locks.admin.removeJob('x')
  // The command polls once a second.
  await new Promise((done) => setTimeout(done, 2500))
  resolve()
  await running
  expect(await followed).toMatchObject({ code: 0 })
})
