import { expect, test, vi } from 'vitest'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import { connect } from '../../../src/index.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'
import { REFUSED, TIMED_OUT } from '../../harness/helpers/busy-errors.ts'
import { interceptCommands } from '../../harness/helpers/commands.ts'
import { trackOutcome, createWorld } from '../../harness/helpers/world.ts'
import { createFaultyBackend, type FaultPlan } from '../../harness/proxies/faulty-backend.ts'

const failFirstAcquire: (fault: ReturnType<FaultPlan>) => FaultPlan =
  (fault) => (op, _, callIndex) =>
    op === 'acquire' && callIndex === 1 ? fault : undefined

test('a caller that does not wait is immediately told who holds the lock', async () => {
  const { peer, locks, calls } = createWorld()
  await peer.locks.acquire('a', { label: 'nightly report' })
  const refused = locks.acquire('a', { wait: 0 })
  await expect(refused).rejects.toMatchObject({ ...REFUSED, lockName: 'a' })
  await expect(refused).rejects.toThrow(
    /"a" is held by host-2 pid 1002 \(nightly report\)\. To wait for it, set wait/,
  )
  expect(await locks.tryAcquire('a')).toBeUndefined()
  expect(calls).toEqual(['acquire', 'acquire'])
})

test('when the wait ends, the request is cancelled, and the error reports its position', async () => {
  const { time, peer, createProcess, locks } = createWorld()
  const first = await peer.locks.acquire('a')
  const impatient = locks.acquire('a', { wait: '10s' })
  await time.flush()
  const behind = trackOutcome(createProcess().locks.acquire('a'))
  await expect(time.runUntilSettled(impatient)).rejects.toMatchObject({
    ...TIMED_OUT,
    ahead: 1,
    lockName: 'a',
  })
  expect(time.now).toBeCloseTo(10_000, 0)
  expect((await peer.locks.admin.inspect('a'))?.waiters).toHaveLength(1)
  await first.release()
  await time.advance(1)
  expect(behind.value?.state).toBe('held')
})

test('a try on a failing server rejects with the cause, and its request is cancelled', async () => {
  const { time, locks, isFree } = createWorld({ plan: failFirstAcquire({ lose: 'reply' }) })
  const failed = trackOutcome(locks.tryAcquire('a'))
  await time.advance(1)
  expect(failed.error).toMatchObject({ code: 'UNAVAILABLE', cause: { code: 'UNAVAILABLE' } })
  expect(await isFree('a')).toBe(true)
  const failing = createWorld({ plan: failFirstAcquire({ fail: new Error('no route') }) })
  const cause = { message: 'no route' }
  await expect(failing.locks.tryAcquire('a')).rejects.toMatchObject({ code: 'UNAVAILABLE', cause })
})

test('an acquire that arrives after its caller has timed out is cancelled again', async () => {
  const { time, locks, isFree } = createWorld({ plan: failFirstAcquire({ requestMs: 8000 }) })
  const abandoned = trackOutcome(locks.acquire('a'))
  await time.advance(5001)
  expect(abandoned.error).toMatchObject({ code: 'UNAVAILABLE' })
  await time.advance(3000)
  expect(await isFree('a')).toBe(true)
})

test('a waiter whose event loop stalled for long is queued again, and reports no outage', async () => {
  const { time, peer, locks } = createWorld()
  const held = await peer.locks.acquire('a', { ttl: '10m' })
  const waiting = trackOutcome(locks.acquire('a'))
  await time.advance(1000)
  time.block(60_000)
  await time.advance(100)
  expect(waiting.settled).toBe(false)
  void held.release()
  await time.advance(100)
  expect(waiting.error).toBeUndefined()
  expect(waiting.settled).toBe(true)
})

test('a grant whose reply arrives after its expiry is not returned', async () => {
  const { time, locks } = createWorld({
    plan: failFirstAcquire({ replyMs: 1000 }),
    requestTimeoutMs: 10_000,
  })
  const lease = await time.runUntilSettled(locks.acquire('a', { ttl: '1s' }))
  expect(lease.remainingMs).toBeGreaterThan(800)
  expect(time.now).toBeLessThan(1100)
})

const reason = new Error('enough')

test('a signal that is aborted already: nothing is sent', async () => {
  const { locks, calls } = createWorld()
  await expect(locks.acquire('a', { signal: AbortSignal.abort(reason) })).rejects.toBe(reason)
  await expect(locks.acquire(['a', 'b'], { signal: AbortSignal.abort(reason) })).rejects.toBe(
    reason,
  )
  await expect(locks.run('a', { signal: AbortSignal.abort(reason) }, () => {})).rejects.toBe(reason)
  expect(calls).toEqual([])
})

test('a signal that aborts during the grant yields a lease or the abort reason, and never leaks a lease', async () => {
  // The abort comes before the release, after it, and some microtasks later, when the grant is
  // about to be returned.
  for (let microtasks = -1; microtasks < 12; microtasks += 1) {
    const { time, peer, locks, isFree } = createWorld()
    const first = await peer.locks.acquire('a')
    const controller = new AbortController()
    const acquiring = trackOutcome(locks.acquire('a', { signal: controller.signal }))
    await time.advance(10)
    if (microtasks < 0) controller.abort(reason)
    void first.release()
    for (let count = 0; count < microtasks; count += 1) await Promise.resolve()
    controller.abort(reason)
    await time.advance(10)
    expect(acquiring.settled).toBe(true)
    expect(await isFree('a')).toBe(acquiring.error === reason)
    expect(acquiring.error === reason || acquiring.value?.state === 'held').toBe(true)
  }
})

test('a signal that aborts after the grant has no effect', async () => {
  const { time, locks } = createWorld()
  const controller = new AbortController()
  const lease = await locks.acquire('a', { signal: controller.signal })
  controller.abort(reason)
  await time.advance(100_000)
  expect(lease.state).toBe('held')
  expect(lease.signal.aborted).toBe(false)
})

// Seed 12619 of the simulation: both renewals were in one batch, whose timeout was short because
// the lease was about to expire.
test('a waiter that times out reports no outage because an expiring lease has shortened the timeout of its batch', async () => {
  const plan: FaultPlan = (op) => (op === 'renew' ? { replyMs: 200 } : undefined)
  const { time, peer, locks } = createWorld({ plan, waiterTtlMs: 300 })
  await peer.locks.acquire('a')
  await time.runUntilSettled(locks.acquire('ends soon', { ttl: 300 }))
  await expect(time.runUntilSettled(locks.acquire('a', { wait: 250 }))).rejects.toMatchObject(
    TIMED_OUT,
  )
})

test('a resent try that is refused blocks its first copy, which would hold the lock', async () => {
  const { sharedBackend, runtime, peer, time, isFree } = createWorld()
  const holder = await peer.locks.acquire('a')
  const plan: FaultPlan = (op, _, callIndex) =>
    op === 'acquire' && callIndex === 1 ? { lose: 'reply', duplicateAfterMs: 2000 } : undefined
  const backend = Object.assign(createFaultyBackend(sharedBackend, plan, runtime), {
    resetConnections() {},
  })
  expect(await time.runUntilSettled(connect(backend, { runtime }).tryAcquire('a'))).toBeUndefined()
  await holder.release()
  await time.advance(3000)
  expect(await isFree('a')).toBe(true)
})

test.for([0, 1000])('a timed-out acquire cannot take the lock later (wait: %d)', async (wait) => {
  const time = simulatedTime()
  const delayed: (() => Promise<unknown>)[] = []
  const backend = interceptCommands(memoryBackend({ clocks: time.runtime() }), {
    acquire: (_, next) => new Promise(() => delayed.push(next)),
  })
  const locks = connect({ ...backend, resetConnections() {} }, { runtime: time.runtime() })
  const failed = time.runUntilSettled(locks.acquire('a', { wait }))
  await expect(failed).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  await time.advance(1000)
  expect(await delayed[0]!()).toEqual({ status: 'not-found' })
})

test('a cancellation blocks a resent acquire that it overtakes in their batch', async () => {
  const time = simulatedTime()
  const controller = new AbortController()
  let failFirstReply!: (error: Error) => void
  const firstReply = new Promise<never>((_, reject) => (failFirstReply = reject))
  const shared = memoryBackend({ clocks: time.runtime() })
  const execute = vi.spyOn(shared, 'execute').mockReturnValueOnce([firstReply])
  const backend = Object.assign(shared, { resetConnections() {} })
  const locks = connect(backend, { runtime: time.runtime() })
  const outcome = locks.acquire('a', { signal: controller.signal }).catch((error: unknown) => error)
  await time.advance(1)
  // This handler runs directly after the one that schedules the resend.
  firstReply.catch(() => controller.abort())
  failFirstReply(new Error('connection reset'))
  expect(await time.runUntilSettled(outcome)).toMatchObject({ name: 'AbortError' })
  expect(execute).toHaveBeenNthCalledWith(2, [
    expect.objectContaining({ op: 'release' }),
    expect.objectContaining({ op: 'acquire' }),
  ])
  expect(await execute.mock.results[1]!.value[1]).toEqual({ status: 'not-found' })
})
