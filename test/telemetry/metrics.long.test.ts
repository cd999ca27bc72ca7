import { channel } from 'node:diagnostics_channel'
import { metrics } from '@opentelemetry/api'
import {
  AggregationTemporality,
  InMemoryMetricExporter,
  MeterProvider,
  PeriodicExportingMetricReader,
} from '@opentelemetry/sdk-metrics'
import { Registry } from 'prom-client'
import { expect, onTestFinished, test, vi } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import { connect } from '../../src/index.ts'
import { instrument as otel } from '../../src/telemetry/otel.ts'
import { instrument as prometheus } from '../../src/telemetry/prometheus.ts'
import { simulatedTime } from '../../src/testing/simulated.ts'
import { TIMED_OUT } from '../harness/helpers/busy-errors.ts'
import { createWorld } from '../harness/helpers/world.ts'
import { EXPORTERS } from './exporters.ts'

/**
 * Ten locks that are held for a second each, one refusal, one timeout, one loss, two terms, a
 * campaign whose third term succeeds, and one lock that stays held.
 */
async function runKnownWorkload(): Promise<void> {
  const time = simulatedTime()
  const store = memoryBackend({ clocks: time.runtime() })
  const [client, peer] = [1, 2].map(() => connect(store, { runtime: time.runtime() })) as [
    ReturnType<typeof connect>,
    ReturnType<typeof connect>,
  ]
  for (let order = 0; order < 10; order += 1) {
    const lease = await client.acquire(`order:${order}`)
    await time.advance(1000)
    await lease.release()
  }
  const job = await client.acquire('job/nightly')
  expect(await peer.tryAcquire('job/nightly')).toBeUndefined()
  await expect(
    time.runUntilSettled(peer.acquire('job/nightly', { wait: '5s' })),
  ).rejects.toMatchObject(TIMED_OUT)
  await peer.admin.forceRelease('job/nightly', job.fencingToken)
  await time.advance(20_000)
  expect(job.state).toBe('lost')
  await job.release()
  for (let term = 0; term < 2; term += 1) await client.election('leader').run(() => {})
  let termCount = 0
  const candidate = client.election('relay').campaign({
    onStartedLeading: (): unknown =>
      (termCount += 1) < 3 ? expect.fail('no data') : candidate.stop(),
  })
  await time.runUntilSettled(candidate.done)
  await client.acquire('kept')
}

test('the numbers of a known run are exact in Prometheus, and a loss is counted once', async () => {
  const register = new Registry()
  onTestFinished(prometheus({ register }))
  await runKnownWorkload()
  const text = await register.metrics()
  const values = Object.fromEntries(
    text
      .split('\n')
      .filter((line) => /^holdfast.*(?:_count|_sum|_total|_requests)\{/.test(line))
      .map((line) => line.replace(/^holdfast_/, '').split(/ (?=\S+$)/) as [string, string]),
  )
  expect(values).toMatchObject({
    'lock_wait_time_seconds_count{group="order",kind="lock",outcome="acquired"}': '10',
    'lock_use_time_seconds_count{group="order",kind="lock"}': '10',
    'lock_use_time_seconds_sum{group="order",kind="lock"}': expect.stringMatching(
      /^10(\.0\d*)?$/,
    ) as string,
    'lock_wait_time_seconds_count{group="job",kind="lock",outcome="busy"}': '1',
    'lock_wait_time_seconds_count{group="job",kind="lock",outcome="timeout"}': '1',
    'lock_losses_total{group="job",kind="lock",reason="force-released"}': '1',
    'lock_use_time_seconds_count{group="job",kind="lock"}': '1',
    'lock_held_count{group="order",kind="lock"}': '0',
    'lock_held_count{group="job",kind="lock"}': '0',
    'lock_held_count{group="kept",kind="lock"}': '1',
    'lock_pending_requests{group="job",kind="lock"}': '0',
    'leader_transitions_total{group="leader",kind="election"}': '2',
    'leader_failures_total{group="leader",kind="election"}': '0',
    'leader_failures_total{group="relay",kind="election"}': '2',
  })
  expect(text).not.toContain('order:')
})

test.each(EXPORTERS)('%s has the counters of a standby at 0', async (_, createExporter) => {
  const { locks, peer, time } = createWorld()
  await peer.locks.election('outbox').acquire()
  const { instrument, read } = createExporter()
  instrument()
  const candidate = locks.election('outbox').campaign({ onStartedLeading: () => {} })
  await time.advance(1000)
  for (const name of ['lock.renewals', 'leader.transitions', 'leader.failures'])
    expect(await read(name)).toEqual({ 'outbox election': 0 })
  await time.runUntilSettled(candidate.stop())
})

test.each(EXPORTERS)('%s has one series of losses at 0 for each reason', async (_, create) => {
  const { locks } = createWorld()
  const { instrument, read } = create()
  instrument()
  for (const name of ['order:1', 'order:2']) await locks.run(name, () => {})
  expect(await read('lock.losses')).toEqual({
    'order lock expired': 0,
    'order lock not-found': 0,
    'order lock force-released': 0,
    'order lock max-hold': 0,
    'order lock closed': 0,
  })
  expect(await read('leader.transitions')).toEqual({})
})

test('a module that is loaded again replaces the measurement, and counts nothing twice', async () => {
  const register = new Registry()
  prometheus({ register })
  // Its bundler gives a development server a new copy of everything but the registry.
  vi.resetModules()
  const { instrument } = await import('../../src/telemetry/prometheus.ts')
  instrument({ register })
  onTestFinished(instrument({ register }))
  await connect('memory:').run('once', () => {})
  expect(await register.metrics()).toContain(
    'holdfast_lock_use_time_seconds_count{group="once",kind="lock"} 1\n',
  )
})

test('OpenTelemetry has the same numbers, in seconds', async () => {
  const exporter = new InMemoryMetricExporter(AggregationTemporality.CUMULATIVE)
  const reader = new PeriodicExportingMetricReader({ exporter, exportIntervalMillis: 3_600_000 })
  metrics.setGlobalMeterProvider(new MeterProvider({ readers: [reader] }))
  const options = { group: (name: string) => name.split(':')[0]!.toUpperCase() }
  otel(options)
  // A second call replaces the first one. Otherwise, everything would count twice.
  const stop = otel(options)
  onTestFinished(async () => {
    stop()
    metrics.disable()
    await reader.shutdown()
  })
  await runKnownWorkload()
  await reader.forceFlush()
  const exported = exporter
    .getMetrics()
    .flatMap(({ scopeMetrics }) => scopeMetrics.flatMap((scope) => scope.metrics))
  const readMetric = (name: string, group: string): unknown => {
    const { descriptor, dataPoints } = exported.find((metric) => metric.descriptor.name === name)!
    const counts = dataPoints
      .filter(({ attributes }) => attributes['holdfast.lock.group'] === group)
      .map(({ value }) => (typeof value === 'number' ? value : value.count))
    return [descriptor.unit, counts.reduce((sum, count) => sum + count)]
  }
  expect(readMetric('holdfast.lock.use_time', 'ORDER')).toEqual(['s', 10])
  expect(readMetric('holdfast.lock.losses', 'JOB/NIGHTLY')).toEqual(['{loss}', 1])
  expect(readMetric('holdfast.lock.held.count', 'KEPT')).toEqual(['{lock}', 1])
  expect(readMetric('holdfast.leader.transitions', 'LEADER')).toEqual(['{transition}', 2])
  expect(readMetric('holdfast.leader.failures', 'RELAY')).toEqual(['{term}', 2])
})

/**
 * `report:a` succeeds, is reset and fails. `report:b` succeeds an hour later. The first run of
 * `sync` hangs for that hour.
 *
 * @returns In Unix seconds: the two successes.
 */
async function runJobs(): Promise<readonly [number, number]> {
  const time = simulatedTime()
  const runtime = time.runtime()
  const locks = connect(memoryBackend({ clocks: time.runtime() }), { runtime })
  const succeed = async (name: string): Promise<number> => {
    await time.runUntilSettled(locks.job(name, { cron: '@daily' }, () => {}).run())
    return (await locks.admin.inspectJob(name))!.lastSuccess!.finishedAt.getTime() / 1000
  }
  const first = await succeed('report:a')
  await locks.admin.removeJob('report:a')
  await expect(
    locks.job('report:a', { cron: '@daily' }, () => expect.fail('no data')).run(),
  ).rejects.toThrow('no data')
  void locks.job('sync', { cron: '@hourly' }, () => new Promise(() => {})).run()
  await time.advance(3_600_000)
  return [first, await succeed('report:b')]
}

/** Returns the values of the metric `holdfast_job_NAME` by job. */
async function readJobMetric(register: Registry, name: string): Promise<object> {
  const { values } = await register.getSingleMetric(`holdfast_job_${name}`)!.get()
  return Object.fromEntries(values.map(({ labels, value }) => [String(labels['job_name']), value]))
}

test('Prometheus has the state of each job, and its last success never goes back', async () => {
  const register = new Registry()
  onTestFinished(prometheus({ register }))
  const [first, second] = await runJobs()
  const read = (name: string): Promise<object> => readJobMetric(register, name)
  const zeros = { 'report:a': 0, 'report:b': 0, sync: 0 }
  expect(await read('last_success_timestamp_seconds')).toEqual({
    'report:a': first,
    'report:b': second,
    sync: 0,
  })
  expect(await read('running')).toEqual({ ...zeros, sync: 1 })
  expect(await read('failures_total')).toEqual({ ...zeros, 'report:a': 1 })
})

test('a started job has its metrics before its first run', async () => {
  const register = new Registry()
  onTestFinished(prometheus({ register }))
  const read = (name: string): Promise<object> => readJobMetric(register, name)
  const time = simulatedTime()
  const locks = connect(memoryBackend({ clocks: time.runtime() }), {
    runtime: time.runtime(),
    logger: { warn: () => {}, debug: () => {} },
  })
  const job = locks.job('sync', { cron: '@hourly' }, () => {}).start()
  await time.advance(1000)
  expect(await read('failures_total')).toEqual({ sync: 0 })
  expect(await read('running')).toEqual({ sync: 0 })
  expect(await read('paused_timestamp_seconds')).toEqual({ sync: 0 })
  await time.runUntilSettled(job.stop())
})

test('OpenTelemetry has the same metrics of jobs, and repeats the timestamps at each export', async () => {
  const exporter = new InMemoryMetricExporter(AggregationTemporality.DELTA)
  const reader = new PeriodicExportingMetricReader({ exporter, exportIntervalMillis: 3_600_000 })
  metrics.setGlobalMeterProvider(new MeterProvider({ readers: [reader] }))
  const stop = otel()
  onTestFinished(async () => {
    stop()
    metrics.disable()
    await reader.shutdown()
  })
  /** Returns the values by metric and job. */
  const collect = async (): Promise<Record<string, object>> => {
    const { scopeMetrics } = (await reader.collect()).resourceMetrics
    return Object.fromEntries(
      (scopeMetrics[0]?.metrics ?? []).map(({ descriptor, dataPoints }) => [
        descriptor.name,
        Object.fromEntries(
          dataPoints.map(({ attributes, value }) => [
            String(attributes['holdfast.job.name']),
            value,
          ]),
        ),
      ]),
    )
  }
  const [first, second] = await runJobs()
  const timestamps = {
    'holdfast.job.last_success.timestamp': { 'report:a': first, 'report:b': second, sync: 0 },
  }
  expect(await collect()).toMatchObject({
    ...timestamps,
    'holdfast.job.running': { 'report:a': 0, sync: 1 },
    'holdfast.job.failures': { 'report:a': 1, sync: 0 },
  })
  expect(await collect()).toMatchObject(timestamps)
  stop()
  expect(await collect()).toEqual({})
})

test('jobs beyond the first thousand share a counter, and have no last success', async () => {
  const register = new Registry()
  onTestFinished(prometheus({ register }))
  for (let tenant = 0; tenant < 1010; tenant += 1)
    channel('holdfast:job').publish({ lockName: `sync:${tenant}`, type: 'failed' })
  const text = await register.metrics()
  expect(text.match(/^holdfast_job_last_success/gm)).toHaveLength(1000)
  expect(text).toContain('holdfast_job_failures_total{job_name="other"} 10\n')
})

test('a hundred groups are distinguished, and no more', async () => {
  const register = new Registry()
  onTestFinished(prometheus({ register }))
  const locks = connect('memory:')
  for (let user = 0; user < 150; user += 1) await locks.run(`${user}`, () => {})
  const groups = new Set(
    [...(await register.metrics()).matchAll(/group="(\w+)"/g)].map(([, group]) => group),
  )
  expect(groups.size).toBe(101)
  expect(groups).toContain('other')
})

test('leases of two servers with the same name and fencing token are counted separately', async () => {
  const register = new Registry()
  onTestFinished(prometheus({ register }))
  const time = simulatedTime()
  const stores = [
    memoryBackend({ clocks: time.runtime() }),
    memoryBackend({ clocks: time.runtime() }),
  ]
  const leases = await Promise.all(
    stores.map((store) => connect(store, { runtime: time.runtime() }).acquire('job')),
  )
  expect(leases[0]!.fencingToken).toBe(leases[1]!.fencingToken)
  for (const lease of leases) await lease.release()
  expect(await register.metrics()).toContain('holdfast_lock_held_count{group="job",kind="lock"} 0')
})

test('a caller that gives up by its signal is no error, and a group that throws is no crash', async () => {
  const register = new Registry()
  const locks = connect('memory:')
  const held = await locks.acquire('job')
  const abort = new AbortController()
  const waiting = locks.acquire('job', { signal: abort.signal })
  // The call began before the metrics did, so its end is not counted.
  const before = locks.acquire('job', { signal: AbortSignal.timeout(50) })
  onTestFinished(prometheus({ register, group: (name) => (name === 'bad' ? expect.fail() : name) }))
  const after = locks.acquire('job', { signal: AbortSignal.timeout(50) })
  abort.abort()
  const outcomes = await Promise.allSettled([waiting, before, after])
  expect(outcomes.map(({ status }) => status)).toEqual(['rejected', 'rejected', 'rejected'])
  await locks.run('bad', () => {})
  const text = await register.metrics()
  expect(text).toContain(
    'lock_wait_time_seconds_count{group="job",kind="lock",outcome="aborted"} 3',
  )
  expect(text).toContain('lock_pending_requests{group="job",kind="lock"} 0')
  expect(text).toContain('lock_held_count{group="other",kind="lock"} 0')
  await held.release()
})

test('both adapters report the oldest hold without maxHold, whatever its ttl, and then 0', async () => {
  const register = new Registry()
  const exporter = new InMemoryMetricExporter(AggregationTemporality.CUMULATIVE)
  const reader = new PeriodicExportingMetricReader({ exporter, exportIntervalMillis: 3_600_000 })
  metrics.setGlobalMeterProvider(new MeterProvider({ readers: [reader] }))
  onTestFinished(() => reader.shutdown().then(() => metrics.disable()))
  onTestFinished(prometheus({ register }))
  onTestFinished(otel())
  const expectSeconds = async (seconds: number): Promise<void> => {
    const { values } = await register.getSingleMetric('holdfast_lock_oldest_hold_seconds')!.get()
    const { dataPoints } = (await reader.collect()).resourceMetrics.scopeMetrics
      .flatMap((scope) => scope.metrics)
      .find(({ descriptor }) => descriptor.name === 'holdfast.lock.oldest_hold')!
    for (const samples of [values, dataPoints])
      expect(samples.map(({ value }) => Math.round(Number(value)))).toEqual([seconds])
  }
  const time = simulatedTime()
  const locks = connect(memoryBackend({ clocks: time.runtime() }), { runtime: time.runtime() })
  await locks.acquire('order:bounded', { maxHold: '1h' })
  await locks.acquire('order:detached', { detached: true, ttl: '1h' })
  await locks.election('leader').acquire()
  const declared = await locks.acquire('order:z', { maxHold: Infinity })
  const multi = locks.acquire(['order:y', 'order:z'])
  await time.advance(100_000)
  await expectSeconds(0)
  const neverRenewed = await locks.acquire('order:1', { ttl: '1h' })
  await time.advance(300_000)
  const oftenRenewed = await locks.acquire('order:2', { ttl: '3s' })
  await time.advance(100_000)
  await expectSeconds(400)
  await neverRenewed.release()
  await expectSeconds(100)
  await locks.admin.forceRelease('order:2', oftenRenewed.fencingToken)
  await declared.release()
  await time.advance(20_000)
  await expectSeconds(20)
  await (await multi).release()
  await expectSeconds(0)
})
