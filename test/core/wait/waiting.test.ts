import { expect, test } from 'vitest'
import type { LockRequest } from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors/errors.ts'
import { bindCommands, interceptCommands } from '../../harness/helpers/commands.ts'
import { trackOutcome, collectWarnings, createWorld } from '../../harness/helpers/world.ts'

test('a waiter that receives a wakeup renews to its full ttl before it gets the lease', async () => {
  const { time, peer, locks, calls } = createWorld({ ttl: '30s' })
  const first = await peer.locks.acquire('a')
  const waiting = trackOutcome(locks.acquire('a'))
  await time.advance(5900)
  calls.length = 0
  await first.release()
  await time.flush()
  expect(calls).toEqual(['event', 'renew'])
  const lease = waiting.value!
  expect(lease.remainingMs).toBeGreaterThan(26_000)
  expect(lease.waited).toBe(true)
  expect(lease.waitedMs).toBeCloseTo(5900, 0)
})

test.each([
  ['a fresh lease if the next renewal is fast', 1, 800],
  ['its lease even if all renewals are slow', Infinity, 0],
])('a waiter whose claim uses up most of the ttl gets %s', async (_, slowCount, minRemainingMs) => {
  let renewalCount = 0
  const { time, peer, locks } = createWorld({
    plan: (op) => (op === 'renew' && ++renewalCount <= slowCount ? { replyMs: 600 } : undefined),
  })
  const first = await peer.locks.acquire('a')
  const granted = locks.acquire('a', { ttl: 1000, margin: 100 }).then((lease) => lease.remainingMs)
  await time.flush()
  await first.release()
  expect(await time.runUntilSettled(granted, 2000)).toBeGreaterThan(minRemainingMs)
})

test('waiters of several processes are served in FIFO order', async () => {
  const { time, createProcess } = createWorld()
  const served: number[] = []
  for (let index = 0; index < 6; index += 1) {
    const { locks } = createProcess()
    void locks.run('a', async () => {
      served.push(index)
      await new Promise((resolve) => time.runtime().after(50, () => resolve(undefined)))
    })
    await time.flush()
  }
  await time.advance(1000)
  expect(served).toEqual([0, 1, 2, 3, 4, 5])
})

test('a wakeup that arrives while a renewal is in flight makes the waiter poll again', async () => {
  const { time, peer, locks } = createWorld({
    plan: (op, _, callIndex) => (op === 'renew' && callIndex === 1 ? { replyMs: 500 } : undefined),
  })
  const first = await peer.locks.acquire('a')
  const waiting = trackOutcome(locks.acquire('a'))
  await time.advance(600)
  await first.release()
  await time.advance(300)
  expect(waiting.settled).toBe(false)
  await time.advance(200)
  expect(waiting.value?.state).toBe('held')
})

test('the first waiter holds as soon as the lease of a dead holder has ended', async () => {
  const { time, peer, locks } = createWorld()
  // Not a multiple of the poll interval, because a routine poll would then find the expiry too.
  await peer.locks.acquire('a', { ttl: '9.2s' })
  const waiting = trackOutcome(locks.acquire('a'))
  await time.advance(1000)
  peer.runtime.kill()
  await time.advance(8199)
  expect(waiting.settled).toBe(false)
  await time.advance(20)
  expect(waiting.value?.state).toBe('held')
})

test('a waiter that is force-released is notified, and is not queued again', async () => {
  const { time, locks, peer, calls } = createWorld()
  const holder = await peer.locks.acquire('a')
  const waiting = trackOutcome(locks.acquire('a'))
  await time.flush()
  const [waiter] = (await locks.admin.inspect('a'))!.waiters
  calls.length = 0
  expect(await peer.locks.admin.forceRelease('a', waiter!.fencingToken)).toBe(true)
  await time.flush()
  expect(waiting.error).toMatchObject({ code: 'FORCE_RELEASED', lockName: 'a' })
  expect(calls).not.toContain('acquire')
  await holder.release()
  expect(await locks.admin.inspect('a')).toBeUndefined()
})

test('a waiter keeps its place for as long as it waits', async () => {
  const { time, peer, createProcess, locks } = createWorld()
  const first = await peer.locks.acquire('a')
  const served: string[] = []
  void locks.run('a', () => served.push('first'))
  await time.flush()
  void createProcess().locks.run('a', () => served.push('second'))
  await time.advance(600_000)
  await first.release()
  await time.advance(10)
  expect(served).toEqual(['first', 'second'])
})

test('a waiter fails immediately on a permanent error, and on a transient one when its request has expired', async () => {
  for (const [code, afterMs] of [
    ['PERMISSION_DENIED', 2100],
    ['STORE_FULL', 130_000],
    ['NOT_REPLICATED', 130_000],
  ] as const) {
    const cause = new BackendError(code, 'as it is')
    const { time, locks, peer } = createWorld({
      wrap: (backend) => interceptCommands(backend, { renew: () => Promise.reject(cause) }),
    })
    await peer.locks.acquire('a', { ttl: '5m' })
    const waiting = trackOutcome(locks.acquire('a'))
    await time.advance(afterMs)
    expect(waiting.error).toBe(cause)
  }
})

// etcd keeps a waiter for 3 s, and the other servers for two minutes.
test.each([3000, 120_000])(
  'without `wait`, a waiter outlasts two minutes of outage, if the server keeps it for %i ms',
  async (waiterTtlMs) => {
    collectWarnings()
    const { time, locks, peer } = createWorld({
      wrap: (backend) =>
        interceptCommands(backend, {
          acquire: (command, next) =>
            next({ ...command, request: { ...command.request, waiterTtlMs } }),
          renew: () => Promise.reject(new BackendError('UNAVAILABLE', 'connection refused')),
        }),
    })
    await peer.locks.acquire('a', { ttl: '10m' })
    const byDefault = trackOutcome(locks.acquire('a'))
    const withWait = trackOutcome(locks.acquire('a', { wait: '5m' }))
    await time.advance(124_900)
    expect(byDefault.error).toBeUndefined()
    await time.advance(200)
    expect(byDefault.error).toMatchObject({ code: 'UNAVAILABLE' })
    expect(withWait.error).toBeUndefined()
  },
)

test('waiters that have queued for minutes keep their order through a pause longer than the ttl', async () => {
  const { time, createProcess, locks } = createWorld()
  const lease = await locks.acquire('a')
  const served: string[] = []
  const enqueue = async (label: string): Promise<ReturnType<typeof createProcess>> => {
    const waiter = createProcess()
    void waiter.locks.run('a', () => served.push(label))
    await time.advance(100)
    return waiter
  }
  const waiters = [await enqueue('first'), await enqueue('second'), await enqueue('third')]
  await time.advance(180_000)
  for (const { runtime } of waiters) runtime.pause()
  await time.advance(80_000)
  for (const { runtime } of waiters.toReversed()) {
    runtime.resume()
    await time.advance(100)
  }
  await enqueue('newcomer')
  await time.advance(10_000)
  await lease.release()
  await time.advance(10_000)
  expect(served).toEqual(['first', 'second', 'third', 'newcomer'])
})

test('a waiter that a duplicate acquire has queued again is notified under its new token', async () => {
  let request!: LockRequest
  const { time, locks, peer, sharedBackend } = createWorld({
    wrap: (backend) =>
      interceptCommands(backend, { acquire: (command, next) => (({ request } = command), next()) }),
  })
  const holder = await peer.locks.acquire('a')
  const waiting = trackOutcome(locks.acquire('a'))
  await time.flush()
  const server = bindCommands(sharedBackend)
  await server.release(request)
  await server.acquire(request)
  await time.advance(10_100)
  await holder.release()
  await time.flush()
  expect(waiting.value).toBeDefined()
})
