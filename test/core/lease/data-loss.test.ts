/** The server loses its data: holders lose their leases, and waiters queue again after a pause. */

import { expect, test } from 'vitest'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import type { Backend, BackendEvent, Command, HolderNeeds } from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors/errors.ts'
import { connect, type Locks } from '../../../src/index.ts'
import { type Clocks, sleepFor } from '../../../src/runtime/runtime.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'
import { executeSingle, interceptCommands } from '../../harness/helpers/commands.ts'

interface VolatileServer {
  readonly backend: Backend
  /** Restarts the server without its data, which closes all connections. */
  readonly restart: () => void
  /** Deletes all data, and keeps the connections open. */
  readonly flush: () => void
}

function createVolatileServer(clocks: Clocks): VolatileServer {
  let store = memoryBackend({ clocks })
  const listeners: ((event: BackendEvent) => void)[] = []
  const backend: Backend = {
    kind: 'forgetful',
    execute: (commands) => store.execute(commands),
    subscribe: (listener) => {
      listeners.push(listener)
      return () => {}
    },
    list: (prefixes, waiters) => store.list(prefixes, waiters),
    diagnose: async () => [],
    close: async () => {},
  }
  const restart = (): void => {
    store = memoryBackend({ clocks })
    for (const listener of listeners) listener({ type: 'resync' })
  }
  return { backend, restart, flush: () => (store = memoryBackend({ clocks })) }
}

test.each(['restart', 'flush'] as const)(
  '%s: run rejects with LEASE_LOST, even if no other client has asked for the lock',
  async (fault) => {
    const time = simulatedTime()
    const server = createVolatileServer(time.runtime())
    const runtime = time.runtime()
    const locks = connect(server.backend, { runtime })
    const outcome = locks.run('job', () => sleepFor(runtime, 5000)).catch((error: unknown) => error)
    await time.advance(500)
    server[fault]()
    expect(await time.runUntilSettled(outcome)).toMatchObject({
      code: 'LEASE_LOST',
      reason: 'not-found',
    })
  },
)

test('after data loss, a waiter is granted the lock only after the previous holder was notified', async () => {
  const time = simulatedTime()
  const { backend, restart } = createVolatileServer(time.runtime())
  // The waiter notices the loss at once, and the holder only at its next periodic check.
  const withoutEvents: Backend = { ...backend, subscribe: () => () => {} }
  const lease = await connect(withoutEvents, { runtime: time.runtime() }).acquire('job')
  const next = connect(backend, { runtime: time.runtime() }).acquire('job')
  const stateAtGrant = next.then(() => lease.state)
  await time.advance(500)
  restart()
  expect(await time.runUntilSettled(stateAtGrant)).toBe('lost')
})

test('after data loss, a local waiter also pauses if the waiters ahead of it give up', async () => {
  const time = simulatedTime()
  const { backend, restart } = createVolatileServer(time.runtime())
  const withoutEvents: Backend = { ...backend, subscribe: () => () => {} }
  const lease = await connect(withoutEvents, { runtime: time.runtime() }).acquire('job')
  const locks = connect(backend, { runtime: time.runtime() })
  // These callers take all waiter slots, and time out during the pause.
  const impatient = Array.from({ length: 32 }, () => locks.acquire('job', { wait: 600 }))
  void Promise.allSettled(impatient)
  const stateAtGrant = locks.acquire('job').then(() => lease.state)
  await time.advance(500)
  restart()
  expect(await time.runUntilSettled(stateAtGrant)).toBe('lost')
})

test('after data loss, a new caller does not overtake a local waiter that pauses', async () => {
  const time = simulatedTime()
  const { backend, restart } = createVolatileServer(time.runtime())
  await connect(backend, { runtime: time.runtime() }).acquire('job')
  const locks = connect(backend, { runtime: time.runtime() })
  void Promise.allSettled(Array.from({ length: 32 }, () => locks.acquire('job', { wait: 600 })))
  const order: string[] = []
  const earlier = locks.run('job', () => void order.push('earlier'))
  await time.advance(500)
  restart()
  await time.advance(500)
  const later = locks.run('job', () => void order.push('later'))
  await time.runUntilSettled(Promise.all([earlier, later]))
  expect(order).toEqual(['earlier', 'later'])
})

test('the age of a waiter includes the time that it waited before the data loss', async () => {
  const time = simulatedTime()
  const { backend, restart } = createVolatileServer(time.runtime())
  const [first, second] = [1, 2].map(() => connect(backend, { runtime: time.runtime() })) as [
    Locks,
    Locks,
  ]
  await first.acquire('job')
  void second.acquire('job', { maxHold: '1h' })
  await time.advance(60_000)
  restart()
  await time.runUntilSettled(first.acquire('job'))
  await time.advance(30_000)
  const { waiters } = (await time.runUntilSettled(first.admin.inspect('job')))!
  expect(waiters.map(({ ageMs }) => Math.round(ageMs / 1000))).toEqual([90])
  expect(waiters[0]!.owner).toMatchObject({ maxHoldMs: 3_600_000 })
})

test('a holder notices a restart at once, though its lease needs no renewal until its maxHold', async () => {
  const time = simulatedTime()
  const { backend, restart } = createVolatileServer(time.runtime())
  const lease = await connect(backend, { runtime: time.runtime() }).acquire('job', {
    ttl: '30s',
    maxHold: '20s',
  })
  restart()
  await time.flush()
  expect(lease.state).toBe('lost')
})

test.each([
  ['the lock is free', false],
  ['another client holds the lock', true],
])('a holder notices within a second that all data was deleted, if %s', async (_, isTaken) => {
  const time = simulatedTime()
  const { backend, flush } = createVolatileServer(time.runtime())
  const [first, second] = [1, 2].map(() => connect(backend, { runtime: time.runtime() })) as [
    Locks,
    Locks,
  ]
  const lease = await first.acquire('job')
  await time.advance(500)
  flush()
  if (isTaken) await second.acquire('job')
  await time.advance(1000)
  expect(lease.state).toBe('lost')
  expect((await second.tryAcquire('job')) === undefined).toBe(isTaken)
})

// A lock that was acquired after the loss hides it, so the least recently confirmed are probed.
test.each([
  ['20 short locks', 20, 50],
  ['200 short locks', 200, 50],
  ['200 locks that it acquires after the loss', 200, 60_000],
])(
  'a process detects data loss within a second while it also holds %s',
  async (_, count, holdMs) => {
    const time = simulatedTime()
    const { backend, flush } = createVolatileServer(time.runtime())
    const runtime = time.runtime()
    const [busy, peer] = [
      connect(backend, { runtime }),
      connect(backend, { runtime: time.runtime() }),
    ]
    const lease = await busy.acquire('long')
    await time.advance(1200)
    flush()
    await peer.acquire('long')
    const serve = async (name: string): Promise<void> => {
      while (lease.state === 'held') await busy.run(name, () => sleepFor(runtime, holdMs))
    }
    for (let index = 0; index < count; index += 1) void serve(`short:${index}`)
    await time.advance(1000)
    expect(lease.state).toBe('lost')
  },
)

test('the eviction of a long lease is noticed as soon as 400 other locks have been renewed', async () => {
  const time = simulatedTime()
  const backend = memoryBackend({ clocks: time.runtime() })
  const withoutEvents: Backend = { ...interceptCommands(backend, {}), subscribe: () => () => {} }
  const locks = connect(withoutEvents, { runtime: time.runtime(), ttl: '15s' })
  await Promise.all(Array.from({ length: 400 }, (_, index) => locks.acquire(`shard:${index}`)))
  await time.advance(1)
  const lease = await locks.acquire('long', { ttl: '10m' })
  await time.advance(1000)
  await connect(backend, { runtime: time.runtime() }).admin.forceRelease('long', lease.fencingToken)
  expect(lease.state).toBe('held')
  // Probing all locks in turn would take 40 s. A renewal shows that a lock needs no probe.
  await time.advance(6000)
  expect(lease.state).toBe('lost')
})

test('a lease that was renewed for longer lasts as long if the server loses only that renewal', async () => {
  const time = simulatedTime()
  const store = memoryBackend({ clocks: time.runtime() })
  let isReplicated = false
  let emit = (_: BackendEvent): void => {}
  const backend: Backend = {
    ...interceptCommands(store, {
      // The primary acknowledges the renewal, but its replica never receives it.
      renew: async (command) =>
        isReplicated
          ? executeSingle(store, command)
          : { status: 'held', fencingToken: command.ref.fencingToken!, ttlMs: command.ttlMs },
    }),
    subscribe: (listener) => ((emit = listener), () => {}),
  }
  const lease = await connect(backend, { runtime: time.runtime() }).acquire('job', {
    ttl: '30s',
    maxHold: '30m',
  })
  await lease.renew('1h')
  isReplicated = true
  emit({ type: 'resync' })
  await time.advance(60_000)
  expect(await connect(store, { runtime: time.runtime() }).tryAcquire('job')).toBeUndefined()
  expect(lease.state).toBe('held')
})

test('the release of a resent acquire leaves a tombstone, even if the server has lost its data since', async () => {
  const time = simulatedTime()
  const clocks = time.runtime()
  let store = memoryBackend({ clocks })
  let acquireCount = 0
  const releases: Command<'release'>[] = []
  const backend = interceptCommands(memoryBackend({ clocks }), {
    // The first `acquire` loses its connection.
    acquire: (command) =>
      (acquireCount += 1) === 1
        ? Promise.reject(new BackendError('UNAVAILABLE', 'cut off'))
        : executeSingle(store, command),
    renew: (command) => executeSingle(store, command),
    release: (command) => (releases.push(command), executeSingle(store, command)),
  })
  const locks = connect({ ...backend, resetConnections() {} }, { runtime: time.runtime() })
  const lease = await time.runUntilSettled(locks.acquire('job'))
  store = memoryBackend({ clocks })
  expect(await time.runUntilSettled(lease.release())).toBe('lost')
  expect([acquireCount, releases.map(({ tombstone }) => tombstone)]).toEqual([2, [true]])
})

test('the backend learns while locks are held, and while they are too many to probe', async () => {
  const time = simulatedTime()
  let needs: HolderNeeds | undefined
  const { backend } = createVolatileServer(time.runtime())
  const setHolderNeeds = (each: HolderNeeds): void => void (needs = each)
  const locks = connect({ ...backend, setHolderNeeds }, { runtime: time.runtime() })
  const names = Array.from({ length: 10 }, (_, index) => `name-${index}`)
  const probed = await locks.acquire(names)
  await time.advance(1900)
  const extra = await locks.acquire('extra')
  await time.advance(100)
  expect(needs).toEqual({ needsConnection: true, needsEvents: false })
  await time.advance(1000)
  expect(needs).toEqual({ needsConnection: true, needsEvents: true })
  await Promise.all([probed.release(), extra.release()])
  await time.advance(1000)
  expect(needs).toEqual({ needsConnection: false, needsEvents: false })
})
