/** A signal to the whole process group reaches a job's subprocess at the same time as holdfast. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mock } from 'node:test'
import { pathToFileURL } from 'node:url'
import { expect, onTestFinished, test, vi } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import type { Lease, LeaseHandle } from '../../src/core/lease/lease.ts'
import { connect } from '../../src/index.ts'
import { realRuntime } from '../../src/runtime/runtime.ts'
import { collectWarnings } from '../core/helpers.ts'
import { BIN } from '../cli/helpers/holdfast.ts'
import { createFaultyBackend } from '../../harness/proxies/faulty-backend.ts'
import { closeAfterTest } from '../helpers/cleanup.ts'
import { createTempDirectory } from '../helpers/workers.ts'

const SCRIPT = 'trap "exit 0" TERM; echo started; read line'
const PROGRAM = `
  import { spawn } from 'node:child_process'
  import { once } from 'node:events'
  import { connect } from '${pathToFileURL('dist/index.js').href}'
  const job = connect({ handleSignals: true }).job('export', { every: '1mo' }, () =>
    once(spawn('sh', ['-c', '${SCRIPT}'], { stdio: 'inherit' }), 'exit'))
  await job.tick()`

test.for([
  ['the library', ['--input-type=module', '-e', PROGRAM]],
  ['the CLI', [BIN, 'run', 'export', '--every', '1mo', '--', 'sh', '-c', SCRIPT]],
] as const)('%s: a subprocess that exits with 0 on SIGTERM is not a success', async ([, args]) => {
  const url = `file:${createTempDirectory()}`
  const locks = closeAfterTest(connect(url))
  for (let round = 0; round < 5; round += 1) {
    const env = { ...process.env, HOLDFAST_URL: url }
    const child = spawn(process.execPath, args, { env, detached: true })
    onTestFinished(() => void child.kill('SIGKILL'))
    await once(child.stdout, 'data')
    process.kill(-child.pid!, 'SIGTERM')
    await once(child, 'exit')
    expect((await locks.inspectJob('export'))?.lastSuccess).toBeUndefined()
  }
})

test.for([
  ['an idle', 0],
  ['a blocked', 200],
] as const)('a signal that reaches %s event loop late interrupts the run', async ([, blockMs]) => {
  const url = `file:${createTempDirectory()}`
  const program = `
    import { connect } from '${pathToFileURL('dist/index.js').href}'
    await connect('${url}', { handleSignals: true }).job('export', { every: '1mo' }, () => {
      setTimeout(() => {
        process.kill(process.pid, 'SIGTERM')
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ${blockMs})
      }, 30)
    }).tick()`
  const child = spawn(process.execPath, ['--input-type=module', '-e', program])
  onTestFinished(() => void child.kill('SIGKILL'))
  expect(await once(child, 'exit')).toEqual([null, 'SIGTERM'])
  expect((await closeAfterTest(connect(url)).inspectJob('export'))?.lastSuccess).toBeUndefined()
})

test.for([
  ['Vitest', () => vi.useFakeTimers(), () => vi.useRealTimers()],
  ['node:test', () => mock.timers.enable({ apis: ['setTimeout'] }), () => mock.timers.reset()],
  ['a spy', () => mock.method(globalThis, 'setTimeout', () => ({})), () => mock.restoreAll()],
] as const)('a run does not wait for the fake timers of %s', async ([, install, restore]) => {
  const job = closeAfterTest(connect('memory:')).job('export', { every: '1mo' }, () => 'exported')
  onTestFinished(() => void restore())
  install()
  expect(await job.run()).toMatchObject({ status: 'ran', value: 'exported' })
})

test('a release request after the function has returned does not discard the run', async () => {
  const locks = closeAfterTest(connect('memory:'))
  const job = locks.job('export', { every: '1mo' }, ({ lease }) => {
    // Holders poll for requests once a second, so a real request cannot be timed this precisely.
    setImmediate(() => (lease as LeaseHandle).dispatchEvent('release-requested', 'an operator'))
  })
  expect(await job.run()).toMatchObject({ status: 'ran' })
  expect(await job.run()).toMatchObject({ status: 'done' })
})

test.for([0, 10_000])(
  'maxHold after the function has returned does not discard the run, with a grace of %i ms',
  async (grace) => {
    const locks = closeAfterTest(connect('memory:', { grace }))
    let pausedAt = 0
    const job = locks.job('export', { every: '1mo', maxHold: 2000 }, ({ lease }) => {
      setImmediate(() => {
        pausedAt = realRuntime.wallMs()
        blockPastDeadline(lease)
      })
    })
    expect(await job.run()).toMatchObject({ status: 'ran' })
    const status = await locks.inspectJob('export')
    expect(status?.lastSuccess?.finishedAt.getTime()).toBeLessThanOrEqual(pausedAt)
  },
)

test('close() does not report a function that has returned as still running', async () => {
  const warnings = collectWarnings()
  const locks = connect('memory:', { grace: 0 })
  await locks.job('export', { every: '1mo' }, () => setImmediate(() => void locks.close())).tick()
  await locks.close()
  expect(warnings).toEqual([expect.stringContaining('JOB_INTERRUPTED')])
})

test('maxHold does not shorten the wait for a late shutdown', async () => {
  const locks = connect('memory:')
  const job = locks.job('export', { every: '1mo', maxHold: 2000 }, ({ lease }) => {
    setImmediate(() => {
      blockPastDeadline(lease)
      expect(() => lease.assertHeld()).toThrow('maxHold')
      setImmediate(() => void locks.close())
    })
  })
  await expect(job.run()).rejects.toMatchObject({ reason: 'max-hold' })
})

test('a removal during the run is noticed although maxHold elapses right after it', async () => {
  const backend = memoryBackend()
  // Without events, only a renewal reveals the removal.
  const locks = closeAfterTest(connect(createFaultyBackend(backend, 'no-events')))
  const job = locks.job('export', { every: '1mo', maxHold: 2000 }, async ({ lease }) => {
    await closeAfterTest(connect(backend)).forceRelease('export', lease.fencingToken)
    setImmediate(() => blockPastDeadline(lease))
  })
  await expect(job.run()).rejects.toMatchObject({ reason: 'force-released' })
  expect((await locks.inspectJob('export'))?.lastSuccess).toBeUndefined()
})

/** Blocks the event loop until the deadline of a lease has passed. */
function blockPastDeadline(lease: Lease): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, lease.remainingMs + 10)
}
