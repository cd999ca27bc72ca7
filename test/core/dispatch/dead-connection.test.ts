/** A firewall silently drops an idle connection. The client resends its commands over a new one. */

import { describe, expect, test } from 'vitest'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import type { Backend, Command, CommandResult } from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors/errors.ts'
import { connect, type ConnectOptions, type Locks } from '../../../src/index.ts'
import { type SimulatedTime, simulatedTime } from '../../../src/testing/simulated.ts'
import { createBackendView } from '../../harness/helpers/backend-view.ts'

interface Fixture {
  readonly time: SimulatedTime
  readonly locks: Locks
  /** Another process, whose connection works. */
  readonly peer: Locks
  /** The connection is dead: requests do not arrive, or their replies do not. */
  drop(lost: 'requests' | 'replies'): void
  /** Only the replies to the next batch are lost, as on one dead connection of a pool. */
  dropNextReplies(): void
  /** How many connections there were. */
  readonly connectionCount: number
  /** The latency of each reply. */
  replyMs: number
}

function setUp(options: ConnectOptions = {}): Fixture {
  const time = simulatedTime()
  const runtime = time.runtime()
  const sharedBackend = memoryBackend({ clocks: time.runtime() })
  const view = createBackendView(sharedBackend)
  let lost: 'requests' | 'replies' | undefined
  let isLostOnce = false
  let lostOnceAt = Infinity
  let rejectInFlight: (error: Error) => void = () => {}
  const openConnection = (): Promise<never> => {
    const connectionClosed = new Promise<never>((_, reject) => (rejectInFlight = reject))
    connectionClosed.catch(() => {})
    return connectionClosed
  }
  let connectionClosed = openConnection()
  let repliedAt = -Infinity
  const backend: Backend = {
    ...{ kind: 'wired' },
    execute<C extends Command>(commands: readonly C[]) {
      const isLost = isLostOnce ? 'replies' : lost
      if (isLostOnce) lostOnceAt = runtime.monotonicMs()
      isLostOnce = false
      const outcomes = isLost === 'requests' ? [] : view.execute(commands)
      const reply = async (index: number): Promise<CommandResult<C>> => {
        if (isLost) return connectionClosed
        await Promise.race([
          new Promise<void>((resolve) => void runtime.after(fixture.replyMs, resolve)),
          connectionClosed,
        ])
        repliedAt = runtime.monotonicMs()
        return outcomes[index]!
      }
      return commands.map((_, index) => reply(index))
    },
    getActivity: () => ({
      silentMs: runtime.monotonicMs() - repliedAt,
      overtakenByMs: repliedAt - lostOnceAt,
    }),
    resetConnections() {
      fixture.connectionCount += 1
      lost = undefined
      lostOnceAt = Infinity
      rejectInFlight(new BackendError('UNAVAILABLE', 'the connection was closed'))
      connectionClosed = openConnection()
    },
    subscribe: (listener) => view.subscribe(listener),
    list: (prefix) => view.list(prefix),
    diagnose: () => view.diagnose(),
    close: () => view.close(),
  }
  const fixture = {
    time,
    locks: connect(backend, { runtime, ...options }),
    peer: connect(createBackendView(sharedBackend), { runtime: time.runtime() }),
    drop: (direction: 'requests' | 'replies') => void (lost = direction),
    dropNextReplies: () => void (isLostOnce = true),
    connectionCount: 1,
    replyMs: 1,
  }
  return fixture
}

describe.each(['requests', 'replies'] as const)('a connection that loses all %s', (lost) => {
  test.each<[string, (locks: Locks) => Promise<unknown>]>([
    ['tryAcquire', (locks) => locks.tryAcquire('a')],
    ['a job', (locks) => locks.job('a', { cron: '@hourly' }, () => 'ran').run()],
    ['a short wait', (locks) => locks.acquire('a', { wait: '1s' })],
    ['several names', (locks) => locks.acquire(['a', 'b'], { wait: 0 })],
    ['a reader', (locks) => locks.readWriteLock('a').readLock().acquire({ wait: 0 })],
  ])('%s still succeeds', async (_, acquire) => {
    const fixture = setUp()
    await fixture.time.runUntilSettled(fixture.locks.run('before', () => {}))
    fixture.drop(lost)
    expect(await fixture.time.runUntilSettled(acquire(fixture.locks))).toBeTruthy()
    expect(fixture.connectionCount).toBe(2)
  })

  test.each(['2s', '15s', '1h'] as const)(
    'a lease of %s survives, and no other client acquires the lock',
    async (ttl) => {
      const fixture = setUp()
      const lease = await fixture.time.runUntilSettled(fixture.locks.acquire('a', { ttl }))
      for (let index = 0; index < 5; index += 1) {
        fixture.drop(lost)
        await fixture.time.advance(lease.remainingMs / 2)
        expect(await fixture.time.runUntilSettled(fixture.peer.tryAcquire('a'))).toBeUndefined()
      }
      await fixture.time.runUntilSettled(lease.renew())
      expect(await fixture.time.runUntilSettled(lease.release())).toBe('released')
    },
  )

  test('a release reaches the server, and the next waiter is granted the lock', async () => {
    const fixture = setUp()
    const lease = await fixture.time.runUntilSettled(fixture.locks.acquire('a'))
    fixture.drop(lost)
    const next = fixture.peer.acquire('a')
    await fixture.time.runUntilSettled(lease.release().catch(() => {}))
    await fixture.time.runUntilSettled(next, 1000)
  })

  test('an inspection, a list and a diagnosis get their replies', async () => {
    const fixture = setUp()
    await fixture.time.runUntilSettled(fixture.locks.acquire('a'))
    fixture.drop(lost)
    expect(await fixture.time.runUntilSettled(fixture.locks.admin.inspect('a'))).toBeDefined()
    fixture.drop(lost)
    expect(await fixture.time.runUntilSettled(fixture.locks.admin.list().next())).toMatchObject({
      value: { name: 'a' },
    })
    fixture.drop(lost)
    expect(await fixture.time.runUntilSettled(fixture.locks.admin.diagnose())).not.toEqual([])
  })
})

test('a slow server is not repeatedly mistaken for a dead connection', async () => {
  const fixture = setUp()
  fixture.replyMs = 2000
  for (let index = 0; index < 10; index += 1)
    await fixture.time.runUntilSettled(fixture.locks.run('a', () => {}))
  expect(fixture.connectionCount).toBe(1)
  fixture.replyMs = 1
  await fixture.time.advance(60_000)
  await fixture.time.runUntilSettled(fixture.locks.run('a', () => {}))
  fixture.replyMs = 2000
  for (let index = 0; index < 10; index += 1)
    await fixture.time.runUntilSettled(fixture.locks.run('a', () => {}))
  expect(fixture.connectionCount).toBe(2)
})

test('a slow reply from long ago does not delay the replacement of an idle connection', async () => {
  const fixture = setUp()
  fixture.replyMs = 2000
  const lease = await fixture.time.runUntilSettled(fixture.locks.acquire('slow'))
  fixture.replyMs = 1
  await fixture.time.runUntilSettled(lease.release())
  await fixture.time.advance(60_000)
  fixture.drop('requests')
  expect(
    await fixture.time.runUntilSettled(fixture.locks.acquire('a', { wait: '1s' })),
  ).toBeTruthy()
})

test.for([1000, 1300, 2000])(
  'a try is resent after a reset that an earlier reply of %i ms has delayed',
  async (latencyMs) => {
    const fixture = setUp()
    fixture.replyMs = latencyMs
    await fixture.time.runUntilSettled(fixture.locks.admin.inspect('slow'))
    fixture.replyMs = 1
    fixture.drop('requests')
    expect(await fixture.time.runUntilSettled(fixture.locks.tryAcquire('a'))).toBeDefined()
    expect(fixture.connectionCount).toBe(2)
  },
)

test('a reply that arrived while the event loop was stalled counts as progress', async () => {
  const fixture = setUp()
  await fixture.time.runUntilSettled(fixture.locks.run('a', () => {}))
  const lease = fixture.locks.acquire('a')
  await fixture.time.flush()
  fixture.time.block(4000)
  await fixture.time.runUntilSettled(lease)
  expect(fixture.connectionCount).toBe(1)
})

test('a connection that becomes unresponsive right after a reply to another caller is replaced in time', async () => {
  const fixture = setUp()
  await fixture.time.runUntilSettled(fixture.locks.run('before', () => {}))
  fixture.replyMs = 20
  void fixture.locks.tryAcquire('answered')
  await fixture.time.advance(10)
  fixture.drop('requests')
  expect(await fixture.time.runUntilSettled(fixture.locks.tryAcquire('a'))).toBeTruthy()
  expect(fixture.connectionCount).toBe(2)
})

test('the renewals of a holder do not hide that the reply to an acquire of its lock is lost', async () => {
  const { time, locks, dropNextReplies } = setUp()
  const holder = await time.runUntilSettled(locks.acquire('a', { ttl: '2s' }))
  dropNextReplies()
  const waiter = locks.acquire('a', { wait: '1m' })
  await time.advance(20_000)
  await time.runUntilSettled(holder.release())
  expect(await time.runUntilSettled(waiter, 100)).toBeDefined()
})
