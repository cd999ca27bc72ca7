import { EventEmitter, once } from 'node:events'
import { runInNewContext } from 'node:vm'
import { expect, test } from 'vitest'
import type { LeaseLostError } from '../../src/index.ts'
import type { FaultPlan } from '../../harness/proxies/faulty-backend.ts'
import { trackOutcome, createWorld, collectWarnings } from '../core/helpers.ts'

const deaf: FaultPlan = (op) => (op === 'renew' ? { lose: 'request' } : undefined)

test('run holds the lock while its function runs, and gives back what that returned', async () => {
  const { locks, isFree } = createWorld()
  const value = await locks.run('a', { ttl: '30s' }, async (lease) => {
    expect(await isFree('a')).toBe(false)
    expect(lease.fencingToken).toBeGreaterThan(0n)
    return 'done'
  })
  expect(value).toBe('done')
  expect(await isFree('a')).toBe(true)
})

test('when the function throws, the lock is given back and the error handed on as it was', async () => {
  const { locks, isFree } = createWorld()
  const broken = new Error('broken')
  await expect(locks.run('a', () => Promise.reject(broken))).rejects.toBe(broken)
  expect(broken).not.toHaveProperty('leaseLost')
  await expect(
    locks.run('a', () => {
      throw broken
    }),
  ).rejects.toBe(broken)
  await expect(locks.run('a', () => Promise.reject('no error at all'))).rejects.toBe(
    'no error at all',
  )
  expect(await isFree('a')).toBe(true)
})

test('when the lease is lost while the function resolves, run rejects with the loss', async () => {
  const { time, locks, runtime } = createWorld({ plan: deaf })
  const ran = locks.run(
    'a',
    { ttl: '30s' },
    () => new Promise((resolve) => runtime.after(28_000, () => resolve(1))),
  )
  await expect(time.runUntilSettled(ran)).rejects.toMatchObject({
    code: 'LEASE_LOST',
    reason: 'expired',
  })
})

test('when the event loop was blocked past the ttl, run rejects although no timer has fired', async () => {
  const { time, locks } = createWorld()
  await expect(locks.run('a', { ttl: '30s' }, () => time.block(31_000))).rejects.toMatchObject({
    code: 'LEASE_LOST',
  })
})

test('an error of the function comes first, with the loss attached', async () => {
  const { time, locks } = createWorld({ plan: deaf })
  const broken = new Error('broken')
  const ran = locks.run('a', { ttl: '30s' }, (lease) => {
    return new Promise((_, reject) => lease.signal.addEventListener('abort', () => reject(broken)))
  })
  await expect(time.runUntilSettled(ran)).rejects.toBe(broken)
  expect((broken as { leaseLost?: LeaseLostError }).leaseLost).toMatchObject({ code: 'LEASE_LOST' })
})

test('an error that cannot be changed, or is none, is handed on as it is, and a warning tells of the loss', async () => {
  const warned = collectWarnings()
  const { time, locks } = createWorld()
  for (const thrown of [Object.freeze(new Error('frozen')), 'text', undefined]) {
    const ran = locks.run('a', { ttl: '30s' }, () => {
      time.block(31_000)
      throw thrown
    })
    expect(await ran.catch((error: unknown) => error)).toBe(thrown)
    expect(warned.splice(0)).toEqual([
      expect.stringContaining('HOLDFAST_LEASE_LOST: the lease on "a"'),
    ])
  }
})

test('an error of another realm, as in Jest, has the loss attached', async () => {
  const warned = collectWarnings()
  const { time, locks } = createWorld()
  const foreign = runInNewContext(`new Error('broken')`) as Error & { leaseLost?: LeaseLostError }
  const ran = locks.run('a', { ttl: '30s' }, () => {
    time.block(31_000)
    throw foreign
  })
  await expect(ran).rejects.toBe(foreign)
  expect(foreign.leaseLost).toMatchObject({ code: 'LEASE_LOST' })
  expect(warned).toEqual([])
})

test('rethrowing the reason of the signal is the loss itself', async () => {
  const { time, locks } = createWorld({ plan: deaf })
  const ran = locks.run('a', { ttl: '30s' }, (lease) => {
    return new Promise((_, reject) =>
      lease.signal.addEventListener('abort', () => reject(lease.signal.reason)),
    )
  })
  const loss = await time.runUntilSettled(ran).catch((error: unknown) => error)
  expect(loss).toMatchObject({ code: 'LEASE_LOST' })
  expect(loss).not.toHaveProperty('leaseLost')
})

test('a function of Node that the signal stops is the loss itself, too', async () => {
  const { time, locks } = createWorld({ plan: deaf })
  const ran = locks.run('a', { ttl: '30s' }, ({ signal }) =>
    once(new EventEmitter(), 'never', { signal }),
  )
  await expect(time.runUntilSettled(ran)).rejects.toMatchObject({ code: 'LEASE_LOST' })
})

test('a function that never settles is left behind when the lease is lost and the grace is over', async () => {
  const { time, locks } = createWorld({ plan: deaf, grace: '3s' })
  const ran = trackOutcome(locks.run('a', { ttl: '30s' }, () => new Promise<never>(() => {})))
  await time.advance(29_900)
  expect(ran.settled).toBe(false)
  await time.advance(200)
  expect(ran.error).toMatchObject({ code: 'LEASE_LOST' })
})

test('the error of a function that was left behind is a warning', async () => {
  const warned = collectWarnings()
  const { time, locks, runtime } = createWorld({ plan: deaf, grace: 0 })
  const late = () =>
    new Promise((_, reject) => runtime.after(60_000, () => reject(new Error('late'))))
  await expect(time.runUntilSettled(locks.run('a', { ttl: '30s' }, late))).rejects.toMatchObject({
    code: 'LEASE_LOST',
  })
  await time.advance(60_000)
  expect(warned).toEqual([
    expect.stringMatching(/^HOLDFAST_LEASE_LOST: the function under "a" has failed .* late$/),
  ])
})

test('the name of a function that was left behind is given back when that has ended, within its margin', async () => {
  const { time, locks, peer, runtime } = createWorld({ plan: deaf, grace: '200ms' })
  const ran = trackOutcome(
    locks.run('a', { ttl: '30s' }, () => new Promise<void>((end) => runtime.after(29_000, end))),
  )
  await time.flush()
  const next = trackOutcome(peer.locks.acquire('a'))
  await time.advance(28_900)
  expect([ran.error, next.settled]).toMatchObject([{ code: 'LEASE_LOST' }, false])
  await time.advance(200)
  expect(next.value?.state).toBe('held')
})

test('run hands on why it did not get the lock, and does not call its function', async () => {
  const { time, locks, peer } = createWorld()
  await peer.locks.acquire('a')
  const never = () => expect.unreachable()
  await expect(locks.run('a', { wait: 0 }, never)).rejects.toMatchObject({ code: 'LOCK_HELD' })
  await expect(time.runUntilSettled(locks.run('a', { wait: '1s' }, never))).rejects.toMatchObject({
    code: 'WAIT_TIMEOUT',
  })
  await expect(locks.run('a', { signal: AbortSignal.abort('no') }, never)).rejects.toBe('no')
})

test('when the release says that the lease was gone, run rejects with the loss', async () => {
  const { locks, peer } = createWorld()
  let beside: unknown
  const ran = locks.run('a', async (lease) => {
    await peer.locks.forceRelease('a', lease.fencingToken)
    beside = await peer.locks.tryAcquire('a')
    return 'done'
  })
  await expect(ran).rejects.toMatchObject({ code: 'LEASE_LOST', reason: 'force-released' })
  expect(beside).toBeDefined()
})

test('when nobody answers the release, the result of finished work is handed on', async () => {
  const { time, locks } = createWorld({
    plan: (op) => (op === 'release' ? { lose: 'reply' } : undefined),
  })
  expect(await time.runUntilSettled(locks.run('a', () => 'done'))).toBe('done')
})
