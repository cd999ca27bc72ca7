import { Console } from 'node:console'
import { Writable } from 'node:stream'
import { pino } from 'pino'
import { expect, onTestFinished, test, vi } from 'vitest'
import winston from 'winston'
import { BackendError } from '../../src/errors/errors.ts'
import { connect, type Logger } from '../../src/index.ts'
import { Log, describeFailure } from '../../src/log/log.ts'
import { realRuntime } from '../../src/runtime/runtime.ts'
import { collectWarnings, createWorld } from '../harness/helpers/world.ts'

function createSink(): { readonly stream: Writable; readonly lines: string[] } {
  const lines: string[] = []
  const stream = new Writable({
    write(chunk, _encoding, done) {
      lines.push(String(chunk).trimEnd())
      done()
    },
  })
  return { stream, lines }
}

function createRecorder(): { readonly logger: Logger; readonly lines: string[] } {
  const lines: string[] = []
  const record = (line: string): number => lines.push(line)
  return { logger: { warn: record, debug: record }, lines }
}

/** The name of the lock contains what loggers take for a placeholder. */
function writeExamples(logger: Logger): void {
  const log = new Log(realRuntime, logger)
  log.warn('SLOW_ACQUIRE', 'waiting for %d0%s', 'a stack')
  log.debug(() => 'connected')
}

const FIELDS = { code: 'HOLDFAST_SLOW_ACQUIRE', detail: 'a stack' }

test('pino gets fields and a message', () => {
  const { stream, lines } = createSink()
  writeExamples(pino({ name: 'orders', level: 'debug' }, stream).child({ part: 'locks' }))
  expect(lines.map((line) => JSON.parse(line) as unknown)).toMatchObject([
    { level: 40, name: 'orders', part: 'locks', msg: 'holdfast: waiting for %d0%s', ...FIELDS },
    { level: 20, msg: 'holdfast: connected' },
  ])
})

test('winston gets fields and a message', async () => {
  const { stream, lines } = createSink()
  const transports = [new winston.transports.Stream({ stream })]
  writeExamples(winston.createLogger({ level: 'debug', transports }).child({ part: 'locks' }))
  await expect
    .poll(() => lines.map((line) => JSON.parse(line) as unknown))
    .toEqual([
      { level: 'warn', part: 'locks', message: 'holdfast: waiting for %d0%s', ...FIELDS },
      { level: 'debug', part: 'locks', message: 'holdfast: connected' },
    ])
})

test('console gets one string', () => {
  const { stream, lines } = createSink()
  writeExamples(new Console(stream))
  expect(lines).toEqual([
    '[HOLDFAST_SLOW_ACQUIRE] holdfast: waiting for %d0%s\na stack',
    'holdfast: connected',
  ])
})

test('a debug message is not created without a logger', () => {
  new Log(realRuntime).debug(() => expect.fail())
})

test("a driver's own message is not logged", () => {
  const error = new Error('unknown command AUTH secret')
  expect(describeFailure(error)).toBe('an error of the driver')
  expect(describeFailure(Object.assign(error, { code: 'EPIPE' }))).toBe('EPIPE')
})

test('warnings go to the logger of their client, and not to the process', async () => {
  const processWarnings = collectWarnings()
  const { logger, lines } = createRecorder()
  const { time, locks, peer } = createWorld({ logger })
  await peer.locks.acquire('a')
  void locks.run('b', () => new Promise(() => {})).catch(() => {})
  void locks.acquire('a').catch(() => {})
  await time.advance(10_000)
  await time.runUntilSettled(locks.close())
  expect(lines.map((line) => /^\[(\w+)]/.exec(line)?.[1])).toEqual([
    'HOLDFAST_SLOW_ACQUIRE',
    'HOLDFAST_GRACE_PERIOD_EXCEEDED',
  ])
  expect(processWarnings).toEqual([])
})

test('a lock without problems logs nothing', async () => {
  const { logger, lines } = createRecorder()
  const { time, locks } = createWorld({ logger })
  const lease = await locks.acquire('a')
  await time.advance(60_000)
  await lease.release()
  expect(lines).toEqual([])
})

/** Acquires, renews and releases a lock. The first attempt of each step fails. */
async function lockDespiteFailures(logger: Logger): Promise<void> {
  const fail = new BackendError('NOT_REPLICATED', 'no replica')
  const pendingFailures = new Set(['acquire', 'renew'])
  const { time, locks, isFree } = createWorld({
    logger,
    plan: (op) => (pendingFailures.delete(op) ? { fail } : undefined),
  })
  const lease = await time.runUntilSettled(locks.acquire('a'))
  await time.advance(60_000)
  lease.assertHeld()
  pendingFailures.add('release')
  await time.runUntilSettled(lease.release())
  await time.advance(1000)
  expect(await isFree('a')).toBe(true)
}

test('retries are logged with their backoff', async () => {
  const { logger, lines } = createRecorder()
  await lockDespiteFailures(logger)
  expect(lines.map((line) => line.replace(/\d+ ms/, 'N ms'))).toEqual([
    'holdfast: retrying the acquisition of "lock:a" in N ms: no replica',
    'holdfast: retrying the renewal of "lock:a" in N ms: no replica',
    'holdfast: retrying the release of "lock:a" in N ms',
  ])
})

test('a logger that throws or rejects breaks no lock, and a warning is not lost', async () => {
  const processWarnings = collectWarnings()
  const throwing = { warn: () => expect.fail(), debug: () => expect.fail() }
  await lockDespiteFailures(throwing)
  await lockDespiteFailures({ ...throwing, debug: () => Promise.reject(new Error('disk full')) })
  const locks = connect('memory:', { logger: throwing })
  await locks.tryRun('a', { wait: 5 }, () => {})
  await locks.close()
  expect(processWarnings).toEqual([expect.stringContaining('HOLDFAST_DURATION_WITHOUT_UNIT')])
})

test('a logger alone is recognised as options, and is validated', () => {
  vi.stubEnv('HOLDFAST_URL', 'memory:')
  onTestFinished(() => void vi.unstubAllEnvs())
  for (const logger of [console, pino(), winston.createLogger()])
    expect(connect({ logger }).admin.backendKind).toBe('memory')
  for (const logger of [null, true, { warn() {} }])
    expect(() => connect({ logger: logger as never })).toThrow('the methods warn and debug')
})
