/** `handleSignals` in simulated time. exit.proc.test.ts sends real signals to real processes. */

import type { EventEmitter } from 'node:events'
import { expect, onTestFinished, test, vi } from 'vitest'
import { LOCAL_POLICY } from '../../../src/backends/file/policy.ts'
import { ClosedError } from '../../../src/errors/errors.ts'
import { pollForSignals } from '../../../src/runtime/next-tick.ts'
import { realRuntime, sleepFor } from '../../../src/runtime/runtime.ts'
import { connect } from '../../harness/connect.ts'
import { createBackendView } from '../../harness/helpers/backend-view.ts'
import { createWorld, trackOutcome } from '../../harness/helpers/world.ts'

const SIGNALS = ['SIGINT', 'SIGTERM', 'SIGUSR2']
const emitter: EventEmitter = process
const countListeners = (): number[] => SIGNALS.map((signal) => emitter.listenerCount(signal))
const send = (signal: string): boolean => emitter.emit(signal, signal)

/** Gives the test a handler of its own, and records how that would have ended this process. */
function setUp() {
  const endings: unknown[] = []
  const before = [...SIGNALS, 'uncaughtException'].map((event) => {
    const listeners = emitter.rawListeners(event) as (() => void)[]
    if (SIGNALS.includes(event)) emitter.removeAllListeners(event)
    return { event, listeners }
  })
  vi.stubGlobal(Symbol.for('holdfast:signal-handler'), undefined)
  const world = createWorld({ handleSignals: true })
  vi.spyOn(realRuntime, 'after').mockImplementation((ms, fn) => world.runtime.after(ms, fn))
  vi.spyOn(process, 'kill').mockImplementation((_, signal) => (endings.push(signal), true))
  vi.spyOn(process, 'exit').mockImplementation((code) => endings.push(code) as never)
  onTestFinished(async () => {
    await world.locks.close()
    vi.restoreAllMocks()
    vi.unstubAllGlobals()
    for (const { event, listeners } of before) {
      emitter.removeAllListeners(event)
      for (const listener of listeners) emitter.on(event, listener)
    }
  })
  /** Also turns the real event loop, for which a closing client waits. */
  const advance = async (ms: number): Promise<void> => {
    await world.time.advance(ms)
    await pollForSignals()
    await world.time.advance(200)
  }
  return { ...world, endings, advance }
}

test.for([
  ['SIGINT', 130],
  ['SIGTERM', 143],
] as const)('%s releases and exits after the functions of all clients', async ([signal, code]) => {
  const { locks, runtime, createProcess, isFree, endings, advance } = setUp()
  const lease = await locks.acquire('a')
  void createProcess({ handleSignals: true }).locks.run('b', () => sleepFor(runtime, 2000))
  await advance(0)
  // npm forwards a Ctrl-C once more.
  expect([send(signal), send(signal)]).toEqual([true, true])
  await advance(1000)
  expect(lease.signal.reason).toMatchObject({ code: 'CLOSED' })
  expect([await isFree('a'), await isFree('b'), endings]).toEqual([false, false, []])
  // A further signal has its default action.
  expect(countListeners()).toEqual([0, 0, 0])
  await advance(1000)
  expect([await isFree('a'), await isFree('b'), endings]).toEqual([true, true, [signal, code]])
  expect(lease.state).toBe('released')
})

test.for([
  ['a listener', false, () => process.on('SIGTERM', () => {})],
  ['a listener that runs once', false, () => process.prependOnceListener('SIGTERM', () => {})],
  ['a listener for another signal', true, () => process.on('SIGINT', () => {})],
  ['a former listener', true, () => process.on('SIGTERM', send).off('SIGTERM', send)],
  [
    'the listener of signal-exit',
    true,
    () => {
      process.on('SIGTERM', () => {})
      vi.stubGlobal(Symbol.for('signal-exit emitter'), { count: 1 })
    },
  ],
] as const)(
  "only the application's own listener takes over a signal: %s",
  async ([, isClosed, listen]) => {
    const { locks, isFree, endings, advance } = setUp()
    await locks.acquire('a')
    listen()
    await advance(0)
    send('SIGTERM')
    await advance(1000)
    expect([await isFree('a'), endings.length > 0]).toEqual([isClosed, isClosed])
  },
)

test('the listeners go with the last client, and return with the next one', async () => {
  const { locks, createProcess } = setUp()
  await createProcess({ handleSignals: true }).locks.close()
  expect(countListeners()).toEqual([1, 1, 1])
  await locks.close()
  expect(countListeners()).toEqual([0, 0, 0])
  const next = createProcess({ handleSignals: true })
  expect(countListeners()).toEqual([1, 1, 1])
  await next.locks.close()
})

test('the first process of a container exits, because it would ignore the signal', async () => {
  const { endings, advance } = setUp()
  vi.spyOn(process, 'pid', 'get').mockReturnValue(1)
  send('SIGTERM')
  await advance(1000)
  expect([endings[0], countListeners()]).toEqual([143, [1, 1, 1]])
})

test('during the shutdown, uncaught errors are printed unless it has caused them', async () => {
  const { advance } = setUp()
  send('SIGTERM')
  const write = vi.spyOn(process.stderr, 'write').mockReturnValue(true)
  const closed = new ClosedError()
  for (const error of [closed, new Error('wrapped', { cause: closed }), new Error('a bug')])
    process.listeners('uncaughtException').at(-1)!(error, 'uncaughtException')
  expect(write.mock.calls).toEqual([[expect.stringContaining('a bug')]])
  await advance(1000)
})

test('a job that returns before its signal has aborted is not a success', async () => {
  const { locks, peer, advance } = setUp()
  const run = trackOutcome(locks.job('a', { cron: '@daily' }, () => send('SIGTERM')).run())
  await advance(1000)
  expect(run.error).toMatchObject({ code: 'CLOSED' })
  expect(await peer.locks.admin.inspectJob('a')).toMatchObject({ lastSuccess: undefined })
})

test('a lock that ends with its process is not released, because a child may still work', async () => {
  const { sharedBackend, runtime, isFree, endings, advance } = setUp()
  const backend = { ...createBackendView(sharedBackend), policy: LOCAL_POLICY }
  const close = vi.spyOn(backend, 'close')
  const locks = connect(backend, { runtime, handleSignals: true })
  await locks.acquire('a')
  void locks.run('b', () => sleepFor(runtime, 500))
  send('SIGTERM')
  await advance(1000)
  expect([await isFree('a'), await isFree('b'), endings[0]]).toEqual([false, false, 'SIGTERM'])
  expect(close).not.toHaveBeenCalled()
})
