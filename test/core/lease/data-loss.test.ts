/** The server loses its data: holders lose their leases, and waiters queue again after a pause. */
import { expect, test } from 'vitest'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import type { Command, BackendEvent } from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors.ts'
import type { Backend, Locks } from '../../../src/index.ts'
import { connect } from '../../../src/index.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'
import type { Clocks } from '../../../src/runtime/runtime.ts'
import { sleepFor } from '../../../src/runtime/runtime.ts'
import { executeSingle, interceptCommands } from '../../helpers/commands.ts'

interface ForgetfulServer {
  readonly forgetful: Backend
  /** Restarts the server without its data, which closes all connections. */
  readonly forget: () => void
  /** Somebody deletes all data, and no connection ends. */
  readonly flush: () => void
}

function forgetfulServer(clocks: Clocks): ForgetfulServer {
  let store = memoryBackend({ clocks })
  const listeners: ((hint: BackendEvent) => void)[] = []
  const forgetful: Backend = {
    kind: 'forgetful',
    execute: (commands) => store.execute(commands),
    subscribe: (hear) => {
      listeners.push(hear)
      return () => {}
    },
    list: (prefixes, waiters) => store.list(prefixes, waiters),
    diagnose: async () => [],
    close: async () => {},
  }
  const forget = (): void => {
    store = memoryBackend({ clocks })
    for (const hear of listeners) hear({ type: 'resync' })
  }
  return { forgetful, forget, flush: () => (store = memoryBackend({ clocks })) }
}

test.each(['forget', 'flush'] as const)(
  '%s: run rejects with LEASE_LOST, even if no other client has asked for the lock',
  async (fault) => {
    const time = simulatedTime()
    const server = forgetfulServer(time.runtime())
    const runtime = time.runtime()
    const locks = connect(server.forgetful, { runtime })
    const outcome = locks.run('job', () => sleepFor(runtime, 5000)).catch((error: unknown) => error)
    await time.advance(500)
    server[fault]()
    expect(await time.runUntilSettled(outcome)).toMatchObject({
      code: 'LEASE_LOST',
      reason: 'not-found',
    })
  },
)

test('after data loss, a waiter is granted the lock only after the previous holder was told', async () => {
  const time = simulatedTime()
  const { forgetful, forget } = forgetfulServer(time.runtime())
  // The waiter notices the loss at once, and the holder only at its next periodic check.
  const withoutEvents: Backend = { ...forgetful, subscribe: () => () => {} }
  const lease = await connect(withoutEvents, { runtime: time.runtime() }).acquire('job')
  const next = connect(forgetful, { runtime: time.runtime() }).acquire('job')
  const stateAtGrant = next.then(() => lease.state)
  await time.advance(500)
  forget()
  expect(await time.runUntilSettled(stateAtGrant)).toBe('lost')
})

test('after data loss, a local waiter also pauses if the waiters ahead of it give up', async () => {
  const time = simulatedTime()
  const { forgetful, forget } = forgetfulServer(time.runtime())
  const withoutEvents: Backend = { ...forgetful, subscribe: () => () => {} }
  const lease = await connect(withoutEvents, { runtime: time.runtime() }).acquire('job')
  const locks = connect(forgetful, { runtime: time.runtime() })
  // These callers take all waiter slots, and time out during the pause.
  const impatient = Array.from({ length: 32 }, () => locks.acquire('job', { wait: 600 }))
  void Promise.allSettled(impatient)
  const stateAtGrant = locks.acquire('job').then(() => lease.state)
  await time.advance(500)
  forget()
  expect(await time.runUntilSettled(stateAtGrant)).toBe('lost')
})

test('after data loss, a new caller does not overtake a local waiter that pauses', async () => {
  const time = simulatedTime()
  const { forgetful, forget } = forgetfulServer(time.runtime())
  await connect(forgetful, { runtime: time.runtime() }).acquire('job')
  const locks = connect(forgetful, { runtime: time.runtime() })
  void Promise.allSettled(Array.from({ length: 32 }, () => locks.acquire('job', { wait: 600 })))
  const order: string[] = []
  const earlier = locks.run('job', () => void order.push('earlier'))
  await time.advance(500)
  forget()
  await time.advance(500)
  const later = locks.run('job', () => void order.push('later'))
  await time.runUntilSettled(Promise.all([earlier, later]))
  expect(order).toEqual(['earlier', 'later'])
})

test('the age of a waiter includes the time that it waited before the data loss', async () => {
  const time = simulatedTime()
  const { forgetful, forget } = forgetfulServer(time.runtime())
  const [first, second] = [1, 2].map(() => connect(forgetful, { runtime: time.runtime() })) as [
    Locks,
    Locks,
  ]
  await first.acquire('job')
  void second.acquire('job', { maxHold: '1h' })
  await time.advance(60_000)
  forget()
  await time.runUntilSettled(first.acquire('job'))
  await time.advance(30_000)
  const { waiters } = (await time.runUntilSettled(first.inspect('job')))!
  expect(waiters.map(({ ageMs }) => Math.round(ageMs / 1000))).toEqual([90])
  expect(waiters[0]!.owner).toMatchObject({ maxHoldMs: 3_600_000 })
})

test('a holder notices a restart at once, though its lease needs no renewal until its maxHold', async () => {
  const time = simulatedTime()
  const { forgetful, forget } = forgetfulServer(time.runtime())
  const lease = await connect(forgetful, { runtime: time.runtime() }).acquire('job', {
    ttl: '30s',
    maxHold: '20s',
  })
  forget()
  await time.flush()
  expect(lease.state).toBe('lost')
})

test.each([
  ['the lock is free', false],
  ['another client holds the lock', true],
])('a holder notices within a second that all data was deleted, if %s', async (_, isTaken) => {
  const time = simulatedTime()
  const { forgetful, flush } = forgetfulServer(time.runtime())
  const [first, second] = [1, 2].map(() => connect(forgetful, { runtime: time.runtime() })) as [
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

test.each([
  ['20 short locks', 20, 50],
  ['200 short locks', 200, 50],
  ['200 locks that it acquires after the loss', 200, 60_000],
])(
  'a process detects data loss within a second while it also holds %s',
  async (_, count, holdMs) => {
    const time = simulatedTime()
    const { forgetful, flush } = forgetfulServer(time.runtime())
    const runtime = time.runtime()
    const [busy, other] = [
      connect(forgetful, { runtime }),
      connect(forgetful, { runtime: time.runtime() }),
    ]
    const lease = await busy.acquire('long')
    await time.advance(1200)
    flush()
    await other.acquire('long')
    const serve = async (name: string): Promise<void> => {
      while (lease.state === 'held') await busy.run(name, () => sleepFor(runtime, holdMs))
    }
    for (let index = 0; index < count; index += 1) void serve(`short:${index}`)
    await time.advance(1000)
    expect(lease.state).toBe('lost')
  },
)

test('a lease that was renewed for longer lasts as long if the server loses only that renewal', async () => {
  const time = simulatedTime()
  const store = memoryBackend({ clocks: time.runtime() })
  let isReplicated = false
  let hear = (_: BackendEvent): void => {}
  const backend: Backend = {
    ...interceptCommands(store, {
      // The primary acknowledges the renewal, but its replica never receives it.
      renew: async (command) =>
        isReplicated
          ? executeSingle(store, command)
          : { status: 'held', fencingToken: command.ref.fencingToken!, ttlMs: command.ttlMs },
    }),
    subscribe: (listener) => ((hear = listener), () => {}),
  }
  const lease = await connect(backend, { runtime: time.runtime() }).acquire('job', {
    ttl: '30s',
    maxHold: '30m',
  })
  await lease.renew('1h')
  isReplicated = true
  hear({ type: 'resync' })
  await time.advance(60_000)
  expect(await connect(store, { runtime: time.runtime() }).tryAcquire('job')).toBeUndefined()
  expect(lease.state).toBe('held')
})

test('a join that was sent twice is refused for good, also if the server has lost its data since', async () => {
  const time = simulatedTime()
  const clocks = time.runtime()
  let store = memoryBackend({ clocks })
  let joins = 0
  const left: Command<'release'>[] = []
  const backend = interceptCommands(memoryBackend({ clocks }), {
    // The connection of the first one ends.
    acquire: (command) =>
      (joins += 1) === 1
        ? Promise.reject(new BackendError('UNAVAILABLE', 'cut off'))
        : executeSingle(store, command),
    renew: (command) => executeSingle(store, command),
    release: (command) => (left.push(command), executeSingle(store, command)),
  })
  const locks = connect({ ...backend, resetConnections: () => true }, { runtime: time.runtime() })
  const lease = await time.runUntilSettled(locks.acquire('job'))
  store = memoryBackend({ clocks })
  expect(await time.runUntilSettled(lease.release())).toBe('lost')
  expect([joins, left.map(({ tombstone }) => tombstone)]).toEqual([2, [true]])
})
