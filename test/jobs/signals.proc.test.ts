/** Signals, shutdowns and deadlines that coincide with the end of a job's function or command. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mock } from 'node:test'
import { pathToFileURL } from 'node:url'
import { expect, onTestFinished, test, vi } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import type { Backend } from '../../src/contract.ts'
import type { Lease, LeaseHandle } from '../../src/core/lease/lease.ts'
import { connect } from '../../src/index.ts'
import { realRuntime } from '../../src/runtime/runtime.ts'
import { collectWarnings } from '../harness/helpers/world.ts'
import { BIN } from '../harness/helpers/cli.ts'
import { createFaultyBackend } from '../harness/proxies/faulty-backend.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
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
    isFailing: true,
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

test('a release request after the function has returned does not discard the run', async () => {
  const locks = closeAfterTest(connect(createSlowBackend()))
  const job = locks.job('export', DAILY, ({ lease }) => {
    // Holders poll for requests once a second, so a real request cannot be timed this precisely.
    setImmediate(() => (lease as LeaseHandle).dispatchEvent('release-requested', 'an operator'))
  })
  expect(await job.run()).toMatchObject({ status: 'ran' })
  expect(await job.run()).toMatchObject({ status: 'done' })
})

test.for([0, 10_000])(
  'maxHold after the function has returned does not discard the run, with a grace of %i ms',
  async (grace) => {
    const locks = closeAfterTest(connect(createSlowBackend(), { grace }))
    let pausedAt = 0
    const job = locks.job('export', { ...DAILY, maxHold: 2000 }, ({ lease }) => {
      setImmediate(() => {
        pausedAt = realRuntime.wallMs()
        blockPastDeadline(lease)
      })
    })
    expect(await job.run()).toMatchObject({ status: 'ran' })
    const status = await locks.admin.inspectJob('export')
    expect(status?.lastSuccess?.finishedAt.getTime()).toBeLessThanOrEqual(pausedAt)
  },
)

test('close() after the function has returned neither discards the run nor warns', async () => {
  const warnings = collectWarnings()
  const locks = connect(createSlowBackend(), { grace: 0 })
  const job = locks.job('export', DAILY, () => void setImmediate(() => void locks.close()))
  expect(await job.run()).toMatchObject({ status: 'ran' })
  await locks.close()
  expect(warnings).toEqual([])
})

test('a removal during the run is noticed although maxHold elapses right after it', async () => {
  const backend = memoryBackend()
  // Without events, only a renewal reveals the removal.
  const locks = closeAfterTest(connect(createFaultyBackend(backend, 'no-events')))
  const job = locks.job('export', { ...DAILY, maxHold: 2000 }, async ({ lease }) => {
    await closeAfterTest(connect(backend)).admin.forceRelease('export', lease.fencingToken)
    setImmediate(() => blockPastDeadline(lease))
  })
  await expect(job.run()).rejects.toMatchObject({ reason: 'force-released' })
  expect((await locks.admin.inspectJob('export'))?.lastSuccess).toBeUndefined()
})

/** Delays replies, so that a run is still recording its outcome after its function has returned. */
function createSlowBackend(): Backend {
  return createFaultyBackend(memoryBackend(), () => ({ replyMs: 20 }))
}

/** Blocks the event loop until the deadline of a lease has passed. */
function blockPastDeadline(lease: Lease): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, lease.remainingMs + 10)
}
