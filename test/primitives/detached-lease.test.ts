import { once } from 'node:events'
import { inspect } from 'node:util'
import { Registry } from 'prom-client'
import { expect, expectTypeOf, onTestFinished, test } from 'vitest'
import { LOCAL_POLICY } from '../../src/backends/file/policy.ts'
import type { Command } from '../../src/contract.ts'
import { channels } from '../../src/core/lease/events.ts'
import { bindSecret } from '../../src/core/request/owner-token.ts'
import { BackendError } from '../../src/errors/errors.ts'
import { connect, type DetachedLease, type HoldfastEvents, type Lease } from '../../src/index.ts'
import { getDependencies } from '../../src/locks.ts'
import { instrument } from '../../src/telemetry/prometheus.ts'
import { executeSingle, interceptCommands } from '../harness/helpers/commands.ts'
import {
  collectEvents,
  trackOutcome,
  collectWarnings,
  createWorld,
} from '../harness/helpers/world.ts'
import { createFaultyBackend, type FaultPlan } from '../harness/proxies/faulty-backend.ts'

const DETACHED_FOR_A_MINUTE = { detached: true, ttl: '1m' } as const

test('a detached lease is plain data, and ends after its TTL without a renewal', async () => {
  const { locks, time, runtime, calls, isFree } = createWorld()
  const lease = await locks.acquire('a', DETACHED_FOR_A_MINUTE)
  expect(structuredClone(lease)).toEqual({
    name: 'a',
    prefix: '',
    token: expect.stringMatching(/^\d[\w.-]{1,63}$/),
    fencingToken: expect.any(BigInt),
    expiresAt: new Date(runtime.wallMs() + 60_000),
  })
  expect(JSON.parse(JSON.stringify(lease))).toMatchObject({ token: lease.token })
  await time.advance(59_000)
  expect(await isFree('a')).toBe(false)
  await time.advance(2000)
  expect(await isFree('a')).toBe(true)
  expect(calls).toEqual(['acquire'])
})

test('the options decide the type of the result', async () => {
  const { locks } = createWorld()
  expectTypeOf(await locks.acquire('a', DETACHED_FOR_A_MINUTE)).toEqualTypeOf<DetachedLease>()
  expectTypeOf(await locks.tryAcquire('b', DETACHED_FOR_A_MINUTE)).toEqualTypeOf<
    DetachedLease | undefined
  >()
  expectTypeOf(await locks.acquire('c', { ttl: '1m' })).toEqualTypeOf<Lease>()
  expectTypeOf<DetachedLease>().not.toHaveProperty('signal')
  expect(await locks.acquire('e', { detached: undefined as never })).toHaveProperty('signal')
  const widened = { detached: true, ttl: 1000 }
  // @ts-expect-error -- `detached` is a boolean, so the type of the result is unknown.
  await locks.acquire('d', widened)
})

test('it survives close(), and another client renews and releases it', async () => {
  const { locks, peer, time, isFree } = createWorld()
  const lease = await locks.acquire('a', DETACHED_FOR_A_MINUTE)
  await locks.close()
  await time.advance(50_000)
  expect(await peer.locks.renew('a', lease.token, '5m')).toEqual({
    ...lease,
    expiresAt: new Date(peer.runtime.wallMs() + 300_000),
  })
  await peer.locks.renew('a', lease.token, '1s')
  await time.advance(290_000)
  expect(await isFree('a')).toBe(false)
  expect(await peer.locks.release('a', lease.token)).toBe(true)
  expect(await peer.locks.release('a', lease.token)).toBe(false)
  expect(await isFree('a')).toBe(true)
})

test('it waits in the same FIFO queue, and its TTL starts with the grant', async () => {
  const { locks, peer, time, runtime } = createWorld()
  collectWarnings()
  const first = await peer.locks.acquire('a')
  const second = trackOutcome(locks.acquire('a', DETACHED_FOR_A_MINUTE))
  await time.advance(10)
  const third = trackOutcome(peer.locks.acquire('a'))
  expect(await locks.tryAcquire('a', DETACHED_FOR_A_MINUTE)).toBeUndefined()
  await time.advance(120_000)
  await first.release()
  const releasedAt = runtime.wallMs()
  await time.advance(59_000)
  expect(second.value?.expiresAt).toEqual(new Date(releasedAt + 60_000))
  expect(third.settled).toBe(false)
  await time.advance(2000)
  expect(first.fencingToken).toBeLessThan(second.value!.fencingToken)
  expect(second.value!.fencingToken).toBeLessThan(third.value!.fencingToken)
})

test('expiresAt is measured from before the command was sent', async () => {
  const { locks, time, runtime } = createWorld({ plan: () => ({ replyMs: 2000 }) })
  const acquiredAt = runtime.wallMs()
  const { token, expiresAt } = await time.runUntilSettled(locks.acquire('a', DETACHED_FOR_A_MINUTE))
  expect(expiresAt).toEqual(new Date(acquiredAt + 60_000))
  const renewedAt = runtime.wallMs()
  const renewed = await time.runUntilSettled(locks.renew('a', token, '2m'))
  expect(renewed.expiresAt).toEqual(new Date(renewedAt + 120_000))
})

test('an expired or foreign token does not affect the holder', async () => {
  const { locks, createProcess, time, isFree } = createWorld()
  const expired = await locks.acquire('a', DETACHED_FOR_A_MINUTE)
  await time.advance(61_000)
  const holder = await locks.acquire('a', DETACHED_FOR_A_MINUTE)
  const otherName = await locks.acquire('b', DETACHED_FOR_A_MINUTE)
  const otherPrefix = await createProcess({ prefix: 'x:' }).locks.acquire(
    'a',
    DETACHED_FOR_A_MINUTE,
  )
  const forged = `${holder.fencingToken}.${'A'.repeat(22)}`
  for (const token of [expired.token, otherName.token, otherPrefix.token, forged]) {
    await expect(locks.renew('a', token, '1h')).rejects.toMatchObject({
      code: 'LEASE_LOST',
      reason: 'not-found',
    })
    expect(await locks.release('a', token)).toBe(false)
  }
  expect([await isFree('a'), await isFree('b')]).toEqual([false, false])
  await time.advance(61_000)
  expect(await isFree('a')).toBe(true)
})

test('a renewal reports a force release', async () => {
  const { locks, peer } = createWorld()
  const { token, fencingToken } = await locks.acquire('a', DETACHED_FOR_A_MINUTE)
  await peer.locks.admin.forceRelease('a', fencingToken)
  await expect(locks.renew('a', token, '1m')).rejects.toMatchObject({ reason: 'force-released' })
})

test('a release by another client blocks a late duplicate of the acquire', async () => {
  const { sharedBackend, runtime, peer, time, isFree } = createWorld()
  const plan: FaultPlan = (op, _, callIndex) =>
    op === 'acquire' && callIndex === 1 ? { lose: 'reply', duplicateAfterMs: 10_000 } : undefined
  // The client only sends a command again if the backend has connections.
  const backend = Object.assign(createFaultyBackend(sharedBackend, plan, runtime), {
    resetConnections() {},
  })
  const locks = connect(backend, { runtime })
  const { token } = await time.runUntilSettled(locks.acquire('a', DETACHED_FOR_A_MINUTE))
  expect(await peer.locks.release('a', token)).toBe(true)
  await time.advance(11_000)
  expect(await isFree('a')).toBe(true)
})

test('a late duplicate of the acquire is refused, also after the lease has expired', async () => {
  const { sharedBackend, runtime, peer, time, isFree } = createWorld()
  const plan: FaultPlan = (op, _, callIndex) =>
    op === 'acquire' && callIndex === 1 ? { lose: 'reply', duplicateAfterMs: 70_000 } : undefined
  const backend = Object.assign(createFaultyBackend(sharedBackend, plan, runtime), {
    resetConnections() {},
  })
  const locks = connect(backend, { runtime })
  const { token } = await time.runUntilSettled(locks.acquire('a', DETACHED_FOR_A_MINUTE))
  await time.advance(71_000)
  expect(await isFree('a')).toBe(true)
  await expect(peer.locks.renew('a', token, '1m')).rejects.toMatchObject({ code: 'LEASE_LOST' })
  expect(await peer.locks.release('a', token)).toBe(false)
  expect(await isFree('a')).toBe(true)
})

test('a resent acquire that finds its request promoted still gets the full TTL', async () => {
  const { sharedBackend, runtime, peer, time } = createWorld()
  const holder = await peer.locks.acquire('a')
  let acquireCount = 0
  const backend = interceptCommands(sharedBackend, {
    async acquire(command) {
      acquireCount += 1
      if (acquireCount === 1) {
        await executeSingle(sharedBackend, command)
        await holder.release()
        throw new BackendError('UNAVAILABLE', 'the connection was reset')
      }
      if (acquireCount > 2) return executeSingle(sharedBackend, command)
      // Redis and PostgreSQL ignore `detached`, and report the request as it is.
      const { fencingToken, remainingMs } = (await peer.locks.admin.inspect('a'))!.holders[0]!
      return { status: 'held', fencingToken: Number(fencingToken), ttlMs: remainingMs }
    },
  })
  const locks = connect({ ...backend, resetConnections() {} }, { runtime })
  const { expiresAt } = await time.runUntilSettled(locks.acquire('a', DETACHED_FOR_A_MINUTE))
  expect(acquireCount).toBe(3)
  expect(expiresAt).toEqual(new Date(runtime.wallMs() + 60_000))
})

test.each([
  { interruptedCount: 1, outcome: { value: { name: 'a' } } },
  { interruptedCount: Infinity, outcome: { error: { code: 'UNAVAILABLE' } } },
])(
  'a try outlasts one interrupted connection, but not a series ($interruptedCount)',
  async ({ interruptedCount, outcome }) => {
    const { sharedBackend, runtime, time } = createWorld()
    const plan: FaultPlan = (op, _, callIndex) =>
      op === 'acquire' && callIndex % 2 === 1 && callIndex < 2 * interruptedCount
        ? { lose: 'reply' }
        : undefined
    const backend = Object.assign(createFaultyBackend(sharedBackend, plan, runtime), {
      resetConnections() {},
    })
    const attempt = trackOutcome(
      connect(backend, { runtime }).tryAcquire('a', DETACHED_FOR_A_MINUTE),
    )
    await time.advance(5000)
    expect(attempt).toMatchObject(outcome)
  },
)

test('a wait that ends while a resent acquire is replaced blames no holder', async () => {
  const { sharedBackend, runtime, time } = createWorld()
  const plan: FaultPlan = (op, _, callIndex) =>
    op === 'acquire' && callIndex === 1 ? { lose: 'reply' } : { replyMs: 100 }
  const backend = Object.assign(createFaultyBackend(sharedBackend, plan, runtime), {
    resetConnections() {},
  })
  const acquisition = connect(backend, { runtime }).acquire('a', {
    ...DETACHED_FOR_A_MINUTE,
    wait: 150,
  })
  await expect(time.runUntilSettled(acquisition)).rejects.toMatchObject({ code: 'UNAVAILABLE' })
})

test('nothing that the server receives can be used as a token', async () => {
  const { sharedBackend, peer, runtime, isFree } = createWorld()
  const commands: Command[] = []
  const backend = interceptCommands(sharedBackend, {
    acquire: (command) => (commands.push(command), executeSingle(sharedBackend, command)),
    renew: (command) => (commands.push(command), executeSingle(sharedBackend, command)),
  })
  const locks = connect(backend, { runtime })
  const detached = await locks.acquire('a', DETACHED_FOR_A_MINUTE)
  await locks.renew('a', detached.token, '1m')
  const ordinary = await locks.acquire('b')
  const sent = JSON.stringify(commands)
  // The start of the secret is mixed with the fencing token.
  expect(sent).not.toContain(detached.token.slice(-10))
  const ownerTokens = [...sent.matchAll(/"ownerToken":"([^"]+)"/g)].map(([, token]) => token)
  expect(ownerTokens).toHaveLength(3)
  for (const { name, fencingToken } of [detached, ordinary]) {
    for (const ownerToken of ownerTokens)
      for (const secret of [ownerToken!, bindSecret(ownerToken!, fencingToken)])
        expect(await peer.locks.release(name, `${fencingToken}.${secret}`)).toBe(false)
    expect(await isFree(name)).toBe(false)
  }
})

test('a token with a changed fencing token neither extends nor ends its lease', async () => {
  const { locks, time, isFree } = createWorld()
  const { token } = await locks.acquire('a', DETACHED_FOR_A_MINUTE)
  const forged = token.replace(/^\d+/, String(Number.MAX_SAFE_INTEGER))
  await expect(locks.renew('a', forged, '1h')).rejects.toMatchObject({ code: 'LEASE_LOST' })
  expect(await locks.release('a', forged)).toBe(false)
  expect(await isFree('a')).toBe(false)
  await time.advance(61_000)
  expect(await isFree('a')).toBe(true)
})

test('an owner cannot get a lease with a fencing token of its own choice', async () => {
  const { locks } = createWorld()
  const { token, fencingToken } = await locks.acquire('a', DETACHED_FOR_A_MINUTE)
  const secret = bindSecret(token.split('.')[1]!, fencingToken)
  const forged = `${fencingToken + 7n}.${bindSecret(secret, fencingToken + 7n)}`
  await expect(locks.renew('a', forged, '1m')).rejects.toMatchObject({ code: 'LEASE_LOST' })
})

test('the token of one lock reveals nothing about it under another name', async () => {
  const { locks } = createWorld()
  const { token, fencingToken } = await locks.acquire('a', DETACHED_FOR_A_MINUTE)
  await locks.admin.forceRelease('a', fencingToken)
  await expect(locks.renew('b', token, '1m')).rejects.toMatchObject({ reason: 'not-found' })
})

test('renew and release reject if the server is unavailable, or the client is closed', async () => {
  const { locks, peer, time } = createWorld({ plan: 'silent' })
  const { token } = await peer.locks.acquire('a', DETACHED_FOR_A_MINUTE)
  const calls = [() => locks.renew('a', token, '1m'), () => locks.release('a', token)]
  for (const call of calls)
    await expect(time.runUntilSettled<unknown>(call())).rejects.toMatchObject({
      code: 'UNAVAILABLE',
    })
  await time.runUntilSettled(locks.close())
  for (const call of calls) await expect(call()).rejects.toMatchObject({ code: 'CLOSED' })
})

test('close() retries the cancellation of an acquire whose reply was lost', async () => {
  let isDown = true
  const { locks, time, runtime, isFree } = createWorld({
    plan: (op) => (isDown ? { lose: op === 'acquire' ? 'reply' : 'request' } : undefined),
  })
  runtime.after(1500, () => (isDown = false))
  const failed = time.runUntilSettled(locks.tryAcquire('a', DETACHED_FOR_A_MINUTE))
  await expect(failed).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  await time.runUntilSettled(locks.close())
  expect(await isFree('a')).toBe(true)
})

test('a signal does not leave the cancellation to the process exit on a local backend', async () => {
  const { sharedBackend, runtime, time, isFree } = createWorld()
  const slow = createFaultyBackend(sharedBackend, () => ({ replyMs: 100 }), runtime)
  const locks = connect(Object.assign(slow, { policy: LOCAL_POLICY }), { runtime })
  const acquisition = trackOutcome(locks.acquire('a', DETACHED_FOR_A_MINUTE))
  await time.advance(50)
  void getDependencies(locks).client.shutdown.drain()
  await time.advance(1000)
  expect(acquisition.error).toMatchObject({ code: 'CLOSED' })
  expect(await isFree('a')).toBe(true)
})

test('a critical section can renew and release a detached lease while the client closes', async () => {
  const { locks, time } = createWorld()
  const { token } = await locks.acquire('a', DETACHED_FOR_A_MINUTE)
  const cleanUp = locks.run('b', async ({ signal }) => {
    await once(signal, 'abort')
    await locks.renew('a', token, '2m')
    return locks.release('a', token)
  })
  await time.flush()
  const [isReleased] = await time.runUntilSettled(Promise.all([cleanUp, locks.close()]))
  expect(isReleased).toBe(true)
})

test('close() waits for a release that is in flight', async () => {
  const { locks, time, calls } = createWorld({
    plan: (op) => (op === 'release' ? { requestMs: 500 } : undefined),
  })
  const release = trackOutcome(
    locks.release('a', (await locks.acquire('a', DETACHED_FOR_A_MINUTE)).token),
  )
  await time.runUntilSettled(locks.close())
  expect(release.value).toBe(true)
  expect(calls).toEqual(['acquire', 'release', 'close'])
})

test.for<[string, unknown, unknown, string]>([
  ['no ttl', 'a', { detached: true }, 'a detached lease needs a ttl'],
  ['a tiny ttl', 'a', { detached: true, ttl: '10ms' }, 'use 100 ms or more'],
  ['an infinite ttl', 'a', { detached: true, ttl: Infinity }, 'the longest is a year'],
  ['maxHold', 'a', { ...DETACHED_FOR_A_MINUTE, maxHold: '1m' }, "unknown option 'maxHold'"],
  ['several names', ['a', 'b'], DETACHED_FOR_A_MINUTE, 'a detached lease has one name'],
  ['detached: false', 'a', { ...DETACHED_FOR_A_MINUTE, detached: false }, 'pass true, or omit it'],
])('%s is rejected before anything is sent', async ([, name, options, message]) => {
  const { locks, calls } = createWorld()
  const error = { code: 'INVALID_ARGUMENT', message: expect.stringContaining(message) }
  await expect(locks.acquire(name as never, options as never)).rejects.toMatchObject(error)
  await expect(locks.tryAcquire(name as never, options as never)).rejects.toMatchObject(error)
  expect(calls).toEqual([])
})

test('the token appears in no error, event, warning or listing', async () => {
  const { locks, peer, time } = createWorld()
  const names = Object.keys(channels) as (keyof HoldfastEvents)[]
  const output: unknown[] = [collectWarnings(), ...names.map((name) => collectEvents(name))]
  const { token } = await locks.acquire('a', DETACHED_FOR_A_MINUTE)
  const invalidCalls = [
    locks.release(token, 'a'),
    locks.renew(token, token, '1m'),
    locks.renew('a', token, token as never),
    locks.release('a', ''),
    locks.release('a', undefined as never),
    locks.release('a', `${token}\n`),
    locks.renew('a', token.slice(0, -1), '1m'),
    locks.renew('a', '1m', token as never),
  ]
  for (const outcome of await Promise.allSettled(invalidCalls)) {
    expect(outcome).toMatchObject({ reason: { code: 'INVALID_ARGUMENT' } })
    output.push(outcome)
  }
  const failures = [locks.renew('b', token, '1m'), peer.locks.acquire('a', { wait: '10s' })]
  output.push(
    await time.runUntilSettled(Promise.allSettled(failures)),
    await locks.admin.inspect('a'),
  )
  expect(inspect(output, { depth: null })).not.toContain(token.slice(-20, -1))
})

test('a blocked caller is told that the holder is detached, and not that it has crashed', async () => {
  const { locks, peer, time } = createWorld()
  const warnings = collectWarnings()
  await locks.acquire('a', { detached: true, ttl: '10m' })
  await time.advance(7 * 60_000)
  const hint = /Its lease is detached, and expires in \S+/
  await expect(peer.locks.acquire('a', { wait: 0 })).rejects.toThrow(hint)
  const waiting = peer.locks.acquire('a', { wait: '10s' })
  // Only a call without `wait` logs a warning.
  peer.locks.acquire('a').catch(() => {})
  await expect(time.runUntilSettled(waiting)).rejects.toThrow(hint)
  expect(warnings).toEqual([expect.stringMatching(/detached, expires in \S+/)])
  expect(warnings.join()).not.toMatch(/not renewed|crashed/)
  expect((await peer.locks.admin.inspect('a'))?.holders[0]?.owner.detached).toBe(true)
})

test('a release request does not wait for a detached holder', async () => {
  const { locks, peer, time } = createWorld()
  await locks.acquire('a', DETACHED_FOR_A_MINUTE)
  const request = trackOutcome(peer.locks.admin.requestRelease('a', { wait: '30s' }))
  await time.advance(100)
  expect(request.value).toBe(false)
})

test('metrics record the wait, and do not count the lease as held', async () => {
  const register = new Registry()
  onTestFinished(instrument({ register }))
  await createWorld().locks.acquire('a', DETACHED_FOR_A_MINUTE)
  const text = await register.metrics()
  expect(text).toMatch(/^\w*wait\w*_count\{.*outcome="acquired".*\} 1$/m)
  expect(text).not.toMatch(/^\w*held\w*\{.*\} 1$/m)
})
