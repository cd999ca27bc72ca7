/** The timeline at the top of `reset-policy.ts`, with the real connection manager. */

import { expect, test } from 'vitest'
import { ConnectionManager } from '../../../src/backend-kit/connection/connection-manager.ts'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import { getQueueName } from '../../../src/command.ts'
import type { Backend, Command, CommandResult } from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors/errors.ts'
import { connect } from '../../../src/index.ts'
import { sleepFor } from '../../../src/runtime/runtime.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'

/** Creates a connected client. A read takes one round trip, and so does a set-up. */
async function setUp() {
  const time = simulatedTime()
  const runtime = time.runtime()
  const store = memoryBackend({ clocks: time.runtime() })
  const server = { latencyMs: 1, roundTripsPerWrite: 1, isRefusing: false }
  const sockets: { isDropped: boolean; readonly closing: AbortSignal }[] = []
  const sent: string[] = []
  const roundTrip = (isLost = false): Promise<void> =>
    isLost ? new Promise(() => {}) : sleepFor(runtime, server.latencyMs)
  const manager = new ConnectionManager(runtime, async (_, closing) => {
    if (server.isRefusing) throw new BackendError('UNAVAILABLE', 'connect ECONNREFUSED')
    const socket = { isDropped: false, closing }
    sockets.push(socket)
    await roundTrip()
    return socket
  })
  const execute = async <C extends Command>(command: C): Promise<CommandResult<C>> => {
    sent.push(command.op)
    const count = command.op === 'inspect' ? 1 : server.roundTripsPerWrite
    for (let index = 0; index < count; index += 1)
      await manager.use(({ isDropped }) =>
        roundTrip(isDropped || getQueueName(command).endsWith('stuck')),
      )
    return store.execute([command])[0]!
  }
  const backend: Backend = {
    kind: 'wired',
    execute: (commands) => commands.map(execute),
    getActivity: () => ({ silentMs: manager.silentMs, slowReply: manager.slowReply }),
    resetConnections() {
      const error = new BackendError('UNAVAILABLE', 'the primary 192.0.2.1 did not reply')
      manager.replaceIfDead({ error })
      return error
    },
    subscribe: () => () => {},
    list: (prefixes) => store.list(prefixes),
    diagnose: async () => [],
    close: async () => {},
  }
  const locks = connect(backend, { runtime })
  await time.runUntilSettled(locks.run('before', () => {}))
  sent.length = 0
  /** Returns `granted` or the message of the error, and how long the call took. */
  const tryLock = (name = 'a') => {
    const startedAt = runtime.monotonicMs()
    const result = locks
      .tryAcquire(name, { ttl: '1m' })
      .then((lease) => lease && 'granted', String)
      .then((outcome) => ({ outcome, ms: runtime.monotonicMs() - startedAt }))
    return time.runUntilSettled(result)
  }
  const listOpen = (): boolean[] => sockets.map(({ closing }) => !closing.aborted)
  return { time, locks, server, sockets, sent, tryLock, listOpen }
}

test.for([1300, 2000, 4900])(
  'a connection that replies after %i ms stays, and its command is sent once',
  async (latencyMs) => {
    const { server, sent, tryLock, listOpen } = await setUp()
    server.latencyMs = latencyMs
    expect(await tryLock()).toEqual({ outcome: 'granted', ms: latencyMs })
    expect(sent).toEqual(['acquire'])
    expect(listOpen()).toEqual([true, false])
  },
)

test('a dropped connection is replaced after 1.25 s, and its command is resent', async () => {
  const { sockets, sent, tryLock, listOpen } = await setUp()
  sockets[0]!.isDropped = true
  expect(await tryLock()).toEqual({ outcome: 'granted', ms: 1252 })
  expect(sent).toEqual(['acquire', 'acquire'])
  expect(listOpen()).toEqual([false, true])
})

test('a connection that has won a race is replaced in time if it is dropped later', async () => {
  const { time, locks, server, sockets, tryLock } = await setUp()
  server.latencyMs = 1500
  await time.runUntilSettled(locks.admin.inspect('a'))
  server.latencyMs = 1
  sockets[0]!.isDropped = true
  expect(await tryLock()).toMatchObject({ outcome: 'granted' })
})

test("a refused set-up does not end the race, and the next caller gets the driver's error", async () => {
  const { server, sockets, tryLock } = await setUp()
  sockets[0]!.isDropped = server.isRefusing = true
  expect(await tryLock()).toEqual({ outcome: expect.stringContaining('did not reply'), ms: 5000 })
  expect(await tryLock()).toMatchObject({ outcome: expect.stringContaining('ECONNREFUSED') })
})

test('a refused set-up is repeated, so a new primary is used as soon as it accepts', async () => {
  const { time, server, sockets, tryLock } = await setUp()
  sockets[0]!.isDropped = server.isRefusing = true
  time.runtime().after(2900, () => (server.isRefusing = false))
  expect(await tryLock()).toEqual({ outcome: 'granted', ms: 3002 })
})

test('a silent connection is closed in the end, because it may use up a connection limit', async () => {
  const { time, server, sockets, tryLock, listOpen } = await setUp()
  sockets[0]!.isDropped = server.isRefusing = true
  await tryLock()
  expect(listOpen()).toEqual([true])
  await time.advance(760)
  expect(listOpen()).toEqual([false])
})

test('a slow server that refuses more connections keeps serving the open one', async () => {
  const { time, server, tryLock, listOpen } = await setUp()
  Object.assign(server, { latencyMs: 4900, isRefusing: true })
  expect(await tryLock()).toEqual({ outcome: 'granted', ms: 4900 })
  await time.advance(10_000)
  expect(listOpen()).toEqual([true])
})

test('a command is resent even if the set-up wins just before its timeout', async () => {
  const { time, server, sockets, tryLock } = await setUp()
  sockets[0]!.isDropped = true
  server.latencyMs = 3600
  time.runtime().after(2000, () => (server.latencyMs = 1))
  expect(await tryLock()).toEqual({ outcome: 'granted', ms: 4851 })
})

test('a timeout during the race names the silent server, and a second reset ends the race', async () => {
  const { time, server, tryLock, listOpen } = await setUp()
  server.latencyMs = 60_000
  expect(await tryLock()).toEqual({
    outcome: expect.stringMatching(/within 5\.0 s.*192\.0\.2\.1/),
    ms: 5000,
  })
  expect(listOpen()).toEqual([true, true])
  await time.advance(760)
  expect(listOpen()).toEqual([false, true, true])
})

test.for([false, true])(
  'slow replies within a command are progress (reads overtake it: %s)',
  async (hasReads) => {
    const { time, locks, server, tryLock } = await setUp()
    if (hasReads) await time.runUntilSettled(locks.acquire('probed', { ttl: '1h' }))
    Object.assign(server, { latencyMs: 2000, roundTripsPerWrite: 6 })
    expect(await tryLock()).toEqual({ outcome: 'granted', ms: 12_000 })
  },
)

test.for([
  [100, 5000],
  [300, 7400],
  [2000, 21_000],
] as const)(
  'a command that keeps retrying with replies of %i ms times out',
  async ([latencyMs, ms]) => {
    const { server, tryLock } = await setUp()
    Object.assign(server, { latencyMs, roundTripsPerWrite: Infinity })
    expect(await tryLock()).toEqual({ outcome: expect.stringContaining('did not respond'), ms })
  },
)

test('slow replies to later requests do not hide one that is stuck', async () => {
  const { time, locks, server, tryLock } = await setUp()
  await time.runUntilSettled(locks.acquire('probed', { ttl: '1h' }))
  server.latencyMs = 500
  await time.advance(100)
  const { outcome, ms } = await tryLock('stuck')
  expect(outcome).toContain('did not re')
  expect(ms).toBeLessThan(7500)
})

test('a holder sends no data-loss probe while its renewal is in flight', async () => {
  const { time, locks, server, sent } = await setUp()
  await time.runUntilSettled(locks.acquire('a'))
  Object.assign(server, { latencyMs: 2000, roundTripsPerWrite: 2 })
  await time.advance(8500)
  expect(sent.slice(-2)).toEqual(['inspect', 'renew'])
  server.latencyMs = 1
  await time.advance(4000)
  expect(sent.at(-1)).toBe('inspect')
})
