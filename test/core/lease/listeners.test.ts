import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { expect, onTestFinished, test } from 'vitest'
import { trackOutcome, createWorld } from '../../harness/helpers/world.ts'

/** Calls `listener` for each event of a channel, until the end of the test. */
function observe(channel: string, listener: () => void): void {
  subscribe(channel, listener)
  onTestFinished(() => void unsubscribe(channel, listener))
}

test('a listener that releases, too, does not turn the release into a loss', async () => {
  const { locks, calls, isFree } = createWorld()
  const lease = await locks.acquire('a')
  lease.on('released', () => void lease.release())
  expect(await lease.release()).toBe('released')
  expect(lease.state).toBe('released')
  expect(calls.filter((op) => op === 'release')).toHaveLength(1)
  await locks.run('a', (held) => void held.on('released', () => void held.release()))
  expect(await isFree('a')).toBe(true)
})

test('a listener may subscribe again from inside', async () => {
  const { time, locks } = createWorld({
    plan: (op, _, callIndex) => (op === 'renew' && callIndex === 1 ? { lose: 'reply' } : undefined),
  })
  const lease = await locks.acquire('a')
  let callCount = 0
  const resubscribe = (): void => {
    callCount += 1
    if (callCount < 1000) lease.on('suspended', resubscribe)
  }
  lease.on('suspended', resubscribe)
  await time.advance(10_500)
  expect(callCount).toBe(1)
})

test('a subscriber may close the client when the server does not reply to a waiter', async () => {
  const { time, peer, locks } = createWorld({
    plan: (op) => (op === 'renew' ? { lose: 'request' } : undefined),
  })
  await peer.locks.acquire('a')
  const suspensions: unknown[] = []
  observe('holdfast:suspended', () => suspensions.push(1))
  observe('holdfast:unavailable', () => void locks.close())
  const waiter = trackOutcome(locks.acquire('a'))
  await time.advance(5000)
  expect(waiter.error).toMatchObject({ code: 'CLOSED' })
  expect(suspensions).toEqual([])
})

test('a subscriber may cancel a wait as soon as it begins, and another waiter still receives an early wakeup', async () => {
  const { time, peer, locks } = createWorld({
    plan: (op, _, callIndex) =>
      op === 'acquire' && callIndex === 2 ? { replyMs: 100 } : undefined,
  })
  const lease = await peer.locks.acquire('a')
  const controller = new AbortController()
  observe('holdfast:queued', () => controller.abort(new Error('no waiting')))
  const first = trackOutcome(locks.acquire('a', { signal: controller.signal }))
  const second = trackOutcome(locks.acquire('a'))
  await time.advance(50)
  expect(first.error).toMatchObject({ message: 'no waiting' })
  await lease.release()
  await time.advance(60)
  expect(second.value?.state).toBe('held')
})

test('a function does not start under a lease that is already lost', async () => {
  // `close` comes at each microtask between the grant and the function.
  for (let microtasks = 0; microtasks < 40; microtasks += 1) {
    const { locks, isFree } = createWorld()
    let isHeld: boolean | undefined
    const run = trackOutcome(
      locks.run('a', (lease) => {
        isHeld = lease.state === 'held'
      }),
    )
    for (let count = 0; count < microtasks; count += 1) await Promise.resolve()
    const closing = locks.close()
    await closing
    expect(isHeld, `${microtasks} microtasks`).not.toBe(false)
    expect(run.settled).toBe(true)
    expect(await isFree('a')).toBe(true)
  }
})
