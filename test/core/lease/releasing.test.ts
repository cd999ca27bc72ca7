import { expect, test } from 'vitest'
import { BackendError } from '../../../src/errors/errors.ts'
import { trackOutcome, createWorld } from '../../harness/helpers/world.ts'
import type { FaultPlan } from '../../harness/proxies/faulty-backend.ts'

test('release is idempotent, and sends one command', async () => {
  const { locks, calls, isFree } = createWorld()
  const lease = await locks.acquire('a')
  const [first, second] = [lease.release(), lease.release()]
  expect([await first, await second, await lease.release()]).toEqual([
    'released',
    'released',
    'released',
  ])
  expect(calls.filter((op) => op === 'release')).toHaveLength(1)
  expect(await isFree('a')).toBe(true)
  expect(lease.state).toBe('released')
  expect(lease.remainingMs).toBe(0)
  expect(lease.signal.aborted).toBe(false)
  expect(() => lease.assertHeld()).toThrow('was released before this call')
  await expect(lease.renew()).rejects.toMatchObject({ code: 'LEASE_LOST' })
})

test('after a loss, release returns lost, and still removes the request', async () => {
  const { time, locks, isFree } = createWorld({
    plan: (op) => (op === 'renew' ? { lose: 'request' } : undefined),
  })
  const lease = await locks.acquire('a', { ttl: '30s' })
  await time.advance(27_500)
  expect(lease.state).toBe('lost')
  expect(await isFree('a')).toBe(false)
  expect(await lease.release()).toBe('lost')
  expect(await isFree('a')).toBe(true)
})

test('on an unresponsive server, release times out as unconfirmed, and is retried for as long as the lease may last', async () => {
  const recoversAt = 60_000
  const { time, locks, isFree } = createWorld({
    plan: (op) =>
      op === 'release' && time.now < recoversAt ? { lose: 'request', silent: true } : undefined,
  })
  const lease = await locks.acquire('a', { ttl: '30s' })
  await lease.renew('1h')
  expect(await time.runUntilSettled(lease.release())).toBe('unconfirmed')
  expect(time.now).toBeLessThan(5010)
  await time.advance(recoversAt - 5100)
  expect(await isFree('a')).toBe(false)
  await time.advance(15_000)
  expect(await isFree('a')).toBe(true)
})

test('the retries of a release end at a permanent error', async () => {
  const fail = new BackendError('PERMISSION_DENIED', 'wrong password')
  const { time, locks, calls } = createWorld({
    plan: (op, _, n) => (op !== 'release' ? undefined : n === 1 ? { lose: 'request' } : { fail }),
  })
  await (await locks.acquire('a', { ttl: '1m' })).release()
  await time.advance(60_000)
  expect(calls.filter((op) => op === 'release')).toHaveLength(2)
})

test('close releases held locks, even if the server restarts meanwhile', async () => {
  const { time, locks, isFree } = createWorld({
    plan: (op) => (op === 'release' && time.now < 3000 ? { lose: 'request' } : undefined),
  })
  const lease = await locks.acquire('a', { ttl: '30s' })
  expect(await lease.release()).toBe('unconfirmed')
  await time.runUntilSettled(locks.close())
  expect(await isFree('a')).toBe(true)
})

test('close releases held locks, and their leases are lost', async () => {
  const { locks, isFree, calls } = createWorld()
  const lease = await locks.acquire('a')
  const { signal } = lease
  const closing = locks.close()
  expect(locks.close()).toBe(closing)
  expect(signal.reason).toMatchObject({ code: 'LEASE_LOST', reason: 'closed' })
  await closing
  expect(lease.state).toBe('lost')
  expect(await lease.release()).toBe('lost')
  expect(await isFree('a')).toBe(true)
  expect(calls.filter((op) => op === 'close')).toHaveLength(1)
})

test('close cancels all waiters, and removes their requests', async () => {
  const { time, locks, peer } = createWorld()
  await peer.locks.acquire('a')
  const waiting = trackOutcome(locks.acquire('a'))
  const multiLock = trackOutcome(locks.acquire(['0', 'a']))
  await time.flush()
  await locks.close()
  expect([waiting.error, multiLock.error]).toMatchObject([{ code: 'CLOSED' }, { code: 'CLOSED' }])
  expect((await peer.locks.admin.inspect('a'))?.waiters).toEqual([])
  expect(await peer.locks.admin.inspect('0')).toBeUndefined()
})

test('close times out if the server is unresponsive', async () => {
  const plan: FaultPlan = (op) =>
    op === 'release' || op === 'close' ? { lose: 'request', silent: true } : undefined
  const { time, locks } = createWorld({ plan })
  await locks.acquire('a')
  await time.runUntilSettled(locks.close())
  expect(time.now).toBeLessThan(10_020)
})

test('after close everything rejects with CLOSED', async () => {
  const { locks } = createWorld()
  const lock = locks.mutex('a')
  await locks[Symbol.asyncDispose]()
  const operations: (() => Promise<unknown>)[] = [
    () => locks.acquire('a'),
    () => locks.tryAcquire('a'),
    () => locks.run('a', () => {}),
    () => locks.acquire(['a', 'b']),
    () => lock.acquire(),
    () => locks.readWriteLock('a').readLock().acquire(),
    () => locks.semaphore('a', 2).acquire(),
    () => locks.election('a').acquire(),
    () => locks.election('a').leader(),
    () => locks.election('a').observe().next(),
    () => locks.election('a').campaign({ onStartedLeading() {} }).done,
    () => locks.job('a', { cron: '@hourly' }, () => {}).run(),
    () => locks.admin.inspectJob('a'),
    () => locks.admin.listJobs().next(),
    () => locks.admin.removeJob('a'),
    () => locks.admin.pauseJob('a'),
    () => locks.admin.resumeJob('a'),
    () => locks.admin.triggerJob('a'),
    () => locks.admin.inspect('a'),
    () => locks.admin.list().next(),
    () => locks.admin.forceRelease('a', 1n),
    () => locks.admin.diagnose(),
  ]
  for (const operation of operations)
    await expect(operation(), String(operation)).rejects.toMatchObject({ code: 'CLOSED' })
})
