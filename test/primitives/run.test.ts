import { EventEmitter, once } from 'node:events'
import { runInNewContext } from 'node:vm'
import { expect, test } from 'vitest'
import { REFUSED, TIMED_OUT } from '../harness/helpers/busy-errors.ts'
import { trackOutcome, createWorld, collectWarnings } from '../harness/helpers/world.ts'
import type { FaultPlan } from '../harness/proxies/faulty-backend.ts'

const dropRenewals: FaultPlan = (op) => (op === 'renew' ? { lose: 'request' } : undefined)

test('run holds the lock while its function runs, and returns its result', async () => {
  const { locks, isFree } = createWorld()
  const value = await locks.run('a', { ttl: '30s' }, async (lease) => {
    expect(await isFree('a')).toBe(false)
    expect(lease.fencingToken).toBeGreaterThan(0n)
    return 'done'
  })
  expect(value).toBe('done')
  expect(await isFree('a')).toBe(true)
})

test('when the function throws, the lock is released and the error is rethrown unchanged', async () => {
  const { locks, isFree } = createWorld()
  const failure = new Error('broken')
  await expect(locks.run('a', () => Promise.reject(failure))).rejects.toBe(failure)
  await expect(
    locks.run('a', () => {
      throw failure
    }),
  ).rejects.toBe(failure)
  await expect(locks.run('a', () => Promise.reject('no error at all'))).rejects.toBe(
    'no error at all',
  )
  expect(await isFree('a')).toBe(true)
})

test('when the lease is lost while the function resolves, run rejects with the loss', async () => {
  const { time, locks, runtime } = createWorld({ plan: dropRenewals })
  const running = locks.run(
    'a',
    { ttl: '30s' },
    () => new Promise((resolve) => runtime.after(28_000, () => resolve(1))),
  )
  await expect(time.runUntilSettled(running)).rejects.toMatchObject({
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

test('an error of the function comes first, and a warning reports the loss', async () => {
  const warnings = collectWarnings()
  const { time, locks } = createWorld({ plan: dropRenewals })
  const failure = new Error('broken')
  const running = locks.run('a', { ttl: '30s' }, (lease) => {
    return new Promise((_, reject) => lease.signal.addEventListener('abort', () => reject(failure)))
  })
  await expect(time.runUntilSettled(running)).rejects.toBe(failure)
  expect(warnings).toEqual([expect.stringContaining('HOLDFAST_LEASE_LOST: the lease on "a"')])
})

test('a frozen or foreign error, or a thrown non-error, is rethrown unchanged, and a warning reports the loss', async () => {
  const warnings = collectWarnings()
  const { time, locks } = createWorld()
  const foreignError: unknown = runInNewContext(`new Error('of another realm, as in Jest')`)
  for (const thrown of [Object.freeze(new Error('frozen')), foreignError, 'text', undefined]) {
    const running = locks.run('a', { ttl: '30s' }, () => {
      time.block(31_000)
      throw thrown
    })
    expect(await running.catch((error: unknown) => error)).toBe(thrown)
    expect(warnings.splice(0)).toEqual([
      expect.stringContaining('HOLDFAST_LEASE_LOST: the lease on "a"'),
    ])
  }
})

test('rethrowing the reason of the signal is the loss itself', async () => {
  const warnings = collectWarnings()
  const { time, locks } = createWorld({ plan: dropRenewals })
  const running = locks.run('a', { ttl: '30s' }, (lease) => {
    return new Promise((_, reject) =>
      lease.signal.addEventListener('abort', () => reject(lease.signal.reason)),
    )
  })
  const loss = await time.runUntilSettled(running).catch((error: unknown) => error)
  expect(loss).toMatchObject({ code: 'LEASE_LOST' })
  expect(warnings).toEqual([])
})

test('a function of Node that the signal stops is the loss itself, too', async () => {
  const { time, locks } = createWorld({ plan: dropRenewals })
  const running = locks.run('a', { ttl: '30s' }, ({ signal }) =>
    once(new EventEmitter(), 'never', { signal }),
  )
  await expect(time.runUntilSettled(running)).rejects.toMatchObject({ code: 'LEASE_LOST' })
})

test('a function that never settles is abandoned when the lease is lost and the grace period has elapsed', async () => {
  const { time, locks } = createWorld({ plan: dropRenewals, grace: '3s' })
  const running = trackOutcome(locks.run('a', { ttl: '30s' }, () => new Promise<never>(() => {})))
  await time.advance(29_900)
  expect(running.settled).toBe(false)
  await time.advance(200)
  expect(running.error).toMatchObject({ code: 'LEASE_LOST' })
})

test('the error of an abandoned function becomes a warning', async () => {
  const warnings = collectWarnings()
  const { time, locks, runtime } = createWorld({ plan: dropRenewals, grace: 0 })
  const failLate = () =>
    new Promise((_, reject) => runtime.after(60_000, () => reject(new Error('late'))))
  await expect(
    time.runUntilSettled(locks.run('a', { ttl: '30s' }, failLate)),
  ).rejects.toMatchObject({
    code: 'LEASE_LOST',
  })
  await time.advance(60_000)
  expect(warnings).toEqual([
    expect.stringMatching(/^HOLDFAST_LEASE_LOST: the function under "a" has failed .* late$/),
  ])
})

test('the lock of an abandoned function is released if the function ends within the margin', async () => {
  const { time, locks, peer, runtime } = createWorld({ plan: dropRenewals, grace: '200ms' })
  const running = trackOutcome(
    locks.run(
      'a',
      { ttl: '30s' },
      () => new Promise<void>((resolve) => runtime.after(29_000, resolve)),
    ),
  )
  await time.flush()
  const next = trackOutcome(peer.locks.acquire('a'))
  await time.advance(28_900)
  expect([running.error, next.settled]).toMatchObject([{ code: 'LEASE_LOST' }, false])
  await time.advance(200)
  expect(next.value?.state).toBe('held')
})

test('run rejects with the error of the acquisition, and does not call its function', async () => {
  const { time, locks, peer } = createWorld()
  await peer.locks.acquire('a')
  const unreachable = () => expect.unreachable()
  await expect(locks.run('a', { wait: 0 }, unreachable)).rejects.toMatchObject(REFUSED)
  await expect(
    time.runUntilSettled(locks.run('a', { wait: '1s' }, unreachable)),
  ).rejects.toMatchObject(TIMED_OUT)
  await expect(locks.run('a', { signal: AbortSignal.abort('no') }, unreachable)).rejects.toBe('no')
})

test('when the release finds the lease lost, run rejects with the loss', async () => {
  const { locks, peer } = createWorld()
  let peerLease: unknown
  const running = locks.run('a', async (lease) => {
    await peer.locks.admin.forceRelease('a', lease.fencingToken)
    peerLease = await peer.locks.tryAcquire('a')
    return 'done'
  })
  await expect(running).rejects.toMatchObject({ code: 'LEASE_LOST', reason: 'force-released' })
  expect(peerLease).toBeDefined()
})

test('when the release gets no reply, run still returns the result', async () => {
  const { time, locks } = createWorld({
    plan: (op) => (op === 'release' ? { lose: 'reply' } : undefined),
  })
  expect(await time.runUntilSettled(locks.run('a', () => 'done'))).toBe('done')
})
