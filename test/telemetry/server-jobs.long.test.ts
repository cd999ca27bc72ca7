import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { BackendError } from '../../src/errors/errors.ts'
import { realRuntime } from '../../src/runtime/runtime.ts'
import { createWorld, type ProcessOptions } from '../harness/helpers/world.ts'
import type { Fault } from '../harness/proxies/faulty-backend.ts'
import { createPrometheusExporter, type Exporter, EXPORTERS, omitZeros } from './exporters.ts'

const REFUSED: Fault = { fail: new BackendError('UNAVAILABLE', 'connection refused') }
const SILENT: Fault = { lose: 'request', silent: true }
const OUTAGES = [
  ['refuses connections', REFUSED],
  ['is silent', SILENT],
] as const

/** The job `backup` has failed in another process, before any metrics were recorded. */
async function setUp({ read }: Exporter, options?: ProcessOptions) {
  const network: { fault?: Fault | undefined } = {}
  const world = createWorld({ plan: () => network.fault, ...options })
  const { time, peer } = world
  const clock = vi.spyOn(realRuntime, 'monotonicMs')
  clock.mockImplementation(() => world.serverRuntime.monotonicMs())
  onTestFinished(() => clock.mockRestore())
  const runJob = (name: string, fn: () => void): Promise<unknown> =>
    time.runUntilSettled(peer.locks.job(name, { cron: '@daily' }, fn).run())
  await expect(runJob('backup', () => expect.fail('disk full'))).rejects.toThrow('disk full')
  const readStatuses = async () => omitZeros(await read('job.status'))
  /** Waits until a reading is due, starts it, and collects again when it has had its time. */
  const refresh = async (): Promise<object> => {
    await time.advance(60_000)
    await readStatuses()
    await time.advance(10_000)
    return readStatuses()
  }
  const countFailures = async () => (await read('server.failures'))['']
  return { ...world, network, runJob, readStatuses, refresh, countFailures }
}

describe.each(EXPORTERS)('%s', (_, createExporter) => {
  test('the job of another process has its current status and its pause, until it is removed', async () => {
    const exporter = createExporter()
    const { locks, peer, runJob, readStatuses, refresh, countFailures } = await setUp(exporter)
    await runJob('report', () => {})
    exporter.instrument({ locks })
    expect(await readStatuses()).toEqual({})
    expect(await refresh()).toEqual({ 'backup failing': 1, 'report idle': 1 })
    await peer.locks.admin.pauseJob('report')
    expect(await refresh()).toEqual({ 'backup failing': 1, 'report paused': 1 })
    const { requestedAt } = (await peer.locks.admin.inspectJob('report'))!.pause!
    expect(await exporter.read('job.paused.timestamp')).toEqual({
      backup: 0,
      report: requestedAt.getTime() / 1000,
    })
    await peer.locks.admin.removeJob('report')
    expect(await refresh()).toEqual({ 'backup failing': 1 })
    expect(omitZeros(await exporter.read('job.paused.timestamp'))).toEqual({})
    expect(await countFailures()).toBe(0)
  })

  test('the metric of the status remains after the last job is removed', async () => {
    const exporter = createExporter()
    const { locks, peer, refresh } = await setUp(exporter)
    await peer.locks.admin.removeJob('backup')
    exporter.instrument({ locks })
    await refresh()
    expect(await exporter.read('job.status')).toEqual({ '': 0 })
  })

  test('a resume on the server ends a pause that this process has seen', async () => {
    const exporter = createExporter()
    const { locks, peer, time, refresh } = await setUp(exporter)
    exporter.instrument({ locks })
    await peer.locks.admin.pauseJob('backup')
    await time.runUntilSettled(locks.job('backup', { cron: '@daily' }, () => {}).run())
    await peer.locks.admin.resumeJob('backup')
    await refresh()
    expect(omitZeros(await exporter.read('job.paused.timestamp'))).toEqual({})
  })

  test('a listing that is refused is logged once, with its cause', async () => {
    const exporter = createExporter()
    const { locks, network, refresh } = await setUp(exporter)
    const emitWarning = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
    onTestFinished(() => emitWarning.mockRestore())
    exporter.instrument({ locks })
    network.fault = { fail: new BackendError('PERMISSION_DENIED', 'may not run SCAN') }
    await refresh()
    await refresh()
    expect(emitWarning.mock.calls).toMatchObject([
      [expect.stringContaining('may not run SCAN'), { code: 'HOLDFAST_JOBS_NOT_LISTED' }],
    ])
  })

  test.each(OUTAGES)(
    'a server that %s counts as a failure, and has no status',
    async (_, fault) => {
      const exporter = createExporter()
      const { locks, network, refresh, countFailures } = await setUp(exporter)
      exporter.instrument({ locks })
      expect(await refresh()).toEqual({ 'backup failing': 1 })
      network.fault = fault
      expect(await refresh()).toEqual({})
      expect(await countFailures()).toBe(1)
      network.fault = undefined
      expect(await refresh()).toEqual({ 'backup failing': 1 })
      expect(await countFailures()).toBe(1)
    },
  )

  test('a closed client reports neither a status nor an outage', async () => {
    const exporter = createExporter()
    const { locks, time, refresh, countFailures } = await setUp(exporter)
    exporter.instrument({ locks })
    expect(await refresh()).toEqual({ 'backup failing': 1 })
    await time.runUntilSettled(locks.close())
    expect(await refresh()).toEqual({})
    expect(await countFailures()).toBe(0)
  })

  test('the server is read once a minute, only for a collection, and not after a stop', async () => {
    const exporter = createExporter()
    const { locks, time, calls, readStatuses, refresh } = await setUp(exporter)
    const stop = exporter.instrument({ locks })
    await time.advance(600_000)
    expect(calls).toEqual([])
    await refresh()
    const perReading = calls.splice(0).length
    await time.advance(60_000)
    for (let scrape = 0; scrape < 12; scrape += 1) {
      await readStatuses()
      await time.advance(15_000)
    }
    expect(calls.splice(0)).toHaveLength(3 * perReading)
    stop()
    await refresh()
    expect(calls).toEqual([])
  })

  test('an option that is no client is refused', () => {
    expect(() => createExporter().instrument({ locks: true as never })).toThrow(
      'locks is true; pass the result of connect()',
    )
  })
})

test('a reading that takes minutes is not repeated, and ends the old statuses', async () => {
  const exporter = createPrometheusExporter()
  const options = { requestTimeoutMs: 3_600_000 }
  const { locks, network, calls, refresh } = await setUp(exporter, options)
  exporter.instrument({ locks })
  await refresh()
  calls.length = 0
  network.fault = SILENT
  expect(await refresh()).toEqual({ 'backup failing': 1 })
  expect(await refresh()).toEqual({})
  expect(calls).toEqual(['list'])
})

test('a reading does not keep the process alive', async () => {
  const exporter = createPrometheusExporter()
  const { locks, runtime, refresh } = await setUp(exporter)
  const stayAlive = vi.spyOn(runtime, 'stayAlive')
  exporter.instrument({ locks })
  expect(await refresh()).toEqual({ 'backup failing': 1 })
  expect(stayAlive).not.toHaveBeenCalled()
})

test('of more than a thousand jobs, those with a problem are reported first', async () => {
  const exporter = createPrometheusExporter()
  const { locks, runJob, refresh } = await setUp(exporter)
  for (let tenant = 0; tenant < 1000; tenant += 1) await runJob(`sync:${tenant}`, () => {})
  await expect(runJob('zip', () => expect.fail('no data'))).rejects.toThrow('no data')
  exporter.instrument({ locks })
  const statuses = await refresh()
  expect(Object.keys(statuses)).toHaveLength(1000)
  expect(statuses).toMatchObject({ 'backup failing': 1, 'zip failing': 1 })
})

test.each(OUTAGES)(
  'without the option, a candidate counts failures in each minute in which the server %s',
  async (_, fault) => {
    const exporter = createPrometheusExporter()
    const { locks, time, network, countFailures } = await setUp(exporter)
    exporter.instrument()
    const candidate = locks.election('outbox').campaign({ onStartedLeading: () => {} })
    await time.advance(600_000)
    expect(await countFailures()).toBe(0)
    network.fault = fault
    for (let minute = 0; minute < 10; minute += 1) {
      const before = Number(await countFailures())
      await time.advance(60_000)
      expect(await countFailures()).toBeGreaterThan(before)
    }
    await time.runUntilSettled(candidate.stop())
  },
)
