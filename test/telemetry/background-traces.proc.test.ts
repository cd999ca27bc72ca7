/** After `instrument()`, holdfast's commands are not traced, but the application's callbacks are. */

import { createRequire } from 'node:module'
import { Socket } from 'node:net'
import { context, createContextKey, metrics, trace } from '@opentelemetry/api'
import { MeterProvider } from '@opentelemetry/sdk-metrics'
import { Redis } from 'ioredis'
import { expect, onTestFinished, test, vi } from 'vitest'
import { createLog } from '../../src/connect/config.ts'
import { connect, type Locks, subscribe } from '../../src/index.ts'
import { runInBackground } from '../../src/runtime/async-context.ts'
import { instrument } from '../../src/telemetry/otel.ts'
import { BACKEND_SERVERS } from '../harness/helpers/backend-servers.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { DAILY } from '../harness/helpers/jobs.ts'
import { RedisServer } from '../harness/servers/redis.ts'
import { inSpan, recordSpans, startSdk } from './spans.ts'

const isTraced = (): boolean => trace.getTracer('test').startSpan('probe').isRecording()

/** Notes for each write to the server whether an instrumented driver could record a span. */
function watchCommands(url: string): Set<boolean> {
  const port = Number(new URL(url).port)
  const results = new Set<boolean>()
  const write = Reflect.get(Socket.prototype, 'write')
  const spy = vi.spyOn(Socket.prototype, 'write').mockImplementation(function (
    this: Socket,
    ...args
  ) {
    if (this.remotePort === port) results.add(isTraced())
    return write.apply(this, args)
  })
  onTestFinished(() => spy.mockRestore())
  return results
}

function onWarning(listener: (warning: Error & { code?: string }) => void): void {
  process.on('warning', listener)
  onTestFinished(() => void process.off('warning', listener))
}

const useLock = (locks: Locks): Promise<void> => inSpan('request', () => locks.run('a', () => {}))

test.for(BACKEND_SERVERS.filter(([name]) => name !== 'file' && name !== 'etcd'))(
  '%s: no command of the driver is traced, from the first lock until close',
  async ([, start]) => {
    const { url } = closeAfterTest(await start())
    recordSpans()
    const traced = watchCommands(url)
    const replicas = [connect(url), connect(url)].map((locks) => closeAfterTest(locks))
    for (const locks of replicas) {
      await useLock(locks)
      await locks.job('report', DAILY, () => {}).run()
      locks.election('leader').campaign({ onStartedLeading() {}, onNewLeader() {} })
    }
    // A timer sends this renewal, while one candidate leads and the other one stands by.
    const renewed = new Promise((resolve) => onTestFinished(subscribe('holdfast:renew', resolve)))
    await replicas[0]!.acquire('held', { ttl: '4s' })
    await renewed
    await Promise.all(replicas.map((locks) => locks.close()))
    expect([...traced]).toEqual([false])
  },
)

test('a copy of holdfast that a request has loaded adds no commands to its trace', async () => {
  const { url } = closeAfterTest(await RedisServer.start())
  recordSpans()
  const traced = watchCommands(url)
  const load = createRequire(import.meta.url)
  const copy = await inSpan('first request', () => load('holdfast') as { connect: typeof connect })
  await useLock(closeAfterTest(copy.connect(url)))
  expect([...traced]).toEqual([false])
})

test('tracing works if instrument() precedes the SDK, and until it is stopped', async () => {
  const { url } = closeAfterTest(await RedisServer.start())
  const stop = instrument()
  onTestFinished(stop)
  const locks = closeAfterTest(connect(url))
  const spans = startSdk()
  const traced = watchCommands(url)
  await useLock(locks)
  expect(spans.map(({ name }) => name)).toContain('holdfast.wait')
  expect([...traced]).toEqual([false])
  stop()
  await useLock(locks)
  expect([...traced]).toEqual([false, true])
})

test('a meter provider that follows instrument() causes one warning', async () => {
  const codes: unknown[] = []
  onWarning(({ code }) => codes.push(code))
  recordSpans()
  const locks = closeAfterTest(connect('memory:'))
  const countWarnings = async (): Promise<number> => {
    await useLock(locks)
    await new Promise(setImmediate)
    return codes.filter((code) => code === 'HOLDFAST_INSTRUMENTED_TOO_EARLY').length
  }
  expect(await countWarnings()).toBe(0)
  metrics.setGlobalMeterProvider(new MeterProvider())
  onTestFinished(() => metrics.disable())
  expect([await countWarnings(), await countWarnings()]).toEqual([1, 1])
})

test('every callback of the application can start spans', async () => {
  const { url } = closeAfterTest(await RedisServer.start())
  recordSpans()
  const uncalled = new Set<string>()
  const untraced = new Set<string>()
  const probe = (name: string): (() => void) => {
    uncalled.add(name)
    return () => {
      uncalled.delete(name)
      if (!isTraced()) untraced.add(name)
    }
  }

  onWarning(probe('warning'))
  for (const event of ['queued', 'acquire', 'renew', 'release', 'job'] as const)
    onTestFinished(subscribe(`holdfast:${event}`, probe(event)))
  const logger = { warn: probe('logger.warn'), debug: probe('logger.debug') }
  const locks = closeAfterTest(connect(url, { logger, ttl: '5m' }))
  const other = closeAfterTest(connect(url))

  const blocker = await other.acquire('a')
  const runs = [locks.run('a', probe('run')), locks.run(['a', 'b'], probe('multi-lock'))]
  await expect.poll(() => uncalled.has('queued')).toBe(false)
  await blocker.release()
  await Promise.all(runs)

  const single = await locks.acquire('c')
  const multi = await locks.acquire(['d', 'e'])
  await single.renew()
  const requested = await locks.acquire('f')
  requested.on('release-requested', probe('release-requested'))
  requested.on('release-requested', () => void requested.release())
  await other.admin.requestRelease('f')

  const probeJob = probe('triggered job')
  const failingJob = locks.job('report', DAILY, () => {
    probeJob()
    throw new Error('failed')
  })
  failingJob.start({ onError: probe('onError') })
  await locks.admin.triggerJob('report')
  // Without `onError`, a failure causes a warning that belongs to no call.
  for (const [name, client] of Object.entries({ logged: locks, emitted: other })) {
    client.job(name, DAILY, () => Promise.reject(new Error('failed'))).start()
    await client.admin.triggerJob(name)
  }
  await expect.poll(() => [...uncalled]).toEqual([])

  const probeLeader = probe('onStartedLeading')
  const probeTermAbort = probe('abort of a term')
  locks.election('leader').campaign({
    onStartedLeading({ signal }) {
      probeLeader()
      signal.addEventListener('abort', probeTermAbort)
    },
    onStoppedLeading: probe('onStoppedLeading'),
    onNewLeader: probe('onNewLeader'),
  })
  await expect.poll(() => uncalled.has('onStartedLeading')).toBe(false)
  onTestFinished(subscribe('holdfast:lost', probe('lost')))
  single.on('lost', probe('lost listener'))
  single.signal.addEventListener('abort', probe('abort'))
  multi.signal.addEventListener('abort', probe('abort of a multi-lock'))
  const redis = new Redis(url)
  onTestFinished(() => redis.disconnect())
  await redis.flushall()
  await expect.poll(() => [...uncalled]).toEqual([])
  expect([...untraced]).toEqual([])
})

test('a logger stays untraced where the application has suppressed tracing', () => {
  recordSpans()
  const traced: boolean[] = []
  const log = createLog({ logger: { warn: () => traced.push(isTraced()), debug() {} } })
  const warn = (): void => log.warn('CODE', 'message')
  const key = createContextKey('OpenTelemetry SDK Context Key SUPPRESS_TRACING')
  context.with(context.active().setValue(key, true), warn)
  runInBackground(warn)
  expect(traced).toEqual([false, true])
})

test("handleSignals does not suppress the traces of the application's signal listeners", () => {
  recordSpans()
  const traced = new Set<boolean>()
  // Node.js calls every listener of a signal in the context in which the first one was added.
  const onNewListener = (event: string | symbol): void => {
    if (event === 'SIGTERM') traced.add(isTraced())
  }
  process.on('newListener', onNewListener)
  onTestFinished(() => void process.off('newListener', onNewListener))
  closeAfterTest(connect('memory:', { handleSignals: true }))
  expect([...traced]).toEqual([true])
})
