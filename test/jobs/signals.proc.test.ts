/** Signals and fake timers that coincide with the end of a job's function or command. */

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mock } from 'node:test'
import { pathToFileURL } from 'node:url'
import { expect, onTestFinished, test, vi } from 'vitest'
import { connect } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { BIN } from '../harness/helpers/cli.ts'
import { DAILY } from '../harness/helpers/jobs.ts'
import { createTempDirectory } from '../harness/helpers/workers.ts'

const SCRIPT = 'trap "exit 0" TERM; echo started; read line'

test('the CLI: a subprocess that exits with 0 on a SIGTERM to the group is not a success', async () => {
  const args = [BIN, 'run', 'export', '--cron', '@yearly', '--', 'sh', '-c', SCRIPT]
  const url = `file:${createTempDirectory()}`
  const locks = closeAfterTest(connect(url))
  for (let round = 0; round < 5; round += 1) {
    const env = { ...process.env, HOLDFAST_URL: url }
    const child = spawn(process.execPath, args, { env, detached: true })
    onTestFinished(() => void child.kill('SIGKILL'))
    await once(child.stdout, 'data')
    process.kill(-child.pid!, 'SIGTERM')
    await once(child, 'exit')
    expect((await locks.admin.inspectJob('export'))?.lastSuccess).toBeUndefined()
  }
})

test('a function that returns because of a signal is not a success', async () => {
  const url = `file:${createTempDirectory()}`
  const program = `
    import { once } from 'node:events'
    import { connect } from '${pathToFileURL('dist/index.js').href}'
    await connect('${url}', { handleSignals: true }).job('export', ${JSON.stringify(DAILY)}, ({ signal }) => {
      setInterval(() => {}, 1000)
      process.kill(process.pid, 'SIGTERM')
      return once(signal, 'abort')
    }).run().catch(() => {})`
  const child = spawn(process.execPath, ['--input-type=module', '-e', program])
  onTestFinished(() => void child.kill('SIGKILL'))
  expect(await once(child, 'exit')).toEqual([null, 'SIGTERM'])
  expect(await closeAfterTest(connect(url)).admin.inspectJob('export')).toMatchObject({
    lastFailure: { attempt: 1, error: { name: 'Interrupted', code: 'CLOSED' } },
    lastSuccess: undefined,
  })
})

test.for([
  ['Vitest', () => vi.useFakeTimers(), () => vi.useRealTimers()],
  ['node:test', () => mock.timers.enable({ apis: ['setTimeout'] }), () => mock.timers.reset()],
  ['a spy', () => mock.method(globalThis, 'setTimeout', () => ({})), () => mock.restoreAll()],
] as const)('a run does not wait for the fake timers of %s', async ([, install, restore]) => {
  const job = closeAfterTest(connect('memory:')).job('export', DAILY, () => 'exported')
  onTestFinished(() => void restore())
  install()
  expect(await job.run()).toMatchObject({ status: 'ran', value: 'exported' })
})
