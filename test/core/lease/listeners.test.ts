import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { expect, onTestFinished, test } from 'vitest'
import { trackOutcome, createWorld } from '../helpers.ts'

/** Calls `hear` for each event of a channel, until the end of the test. */
function observe(channel: string, hear: () => void): void {
  subscribe(channel, hear)
  onTestFinished(() => void unsubscribe(channel, hear))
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
    plan: (op, _, n) => (op === 'renew' && n === 1 ? { lose: 'reply' } : undefined),
  })
  const lease = await locks.acquire('a')
  let heard = 0
  const again = (): void => {
    heard += 1
    if (heard < 1000) lease.on('suspended', again)
  }
  lease.on('suspended', again)
  await time.advance(10_500)
  expect(heard).toBe(1)
})

test('an observer may close the locks when the server does not answer a waiter', async () => {
  const { time, peer, locks } = createWorld({
    plan: (op) => (op === 'renew' ? { lose: 'request' } : undefined),
  })
  await peer.locks.acquire('a')
  const doubts: unknown[] = []
  observe('holdfast:suspended', () => doubts.push(1))
  observe('holdfast:unavailable', () => void locks.close())
  const waiter = trackOutcome(locks.acquire('a'))
  await time.advance(5000)
  expect(waiter.error).toMatchObject({ code: 'CLOSED' })
  expect(doubts).toEqual([])
})

test('an observer may end a wait as soon as it begins, and another waiter still hears an early hint', async () => {
  const { time, peer, locks } = createWorld({
    plan: (op, _, n) => (op === 'acquire' && n === 2 ? { replyMs: 100 } : undefined),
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

test('a function does not begin under a lease that is lost already', async () => {
  // `close` comes at each instant between the grant and the function.
  for (let instants = 0; instants < 40; instants += 1) {
    const { locks, isFree } = createWorld()
    let isHeld: boolean | undefined
    const run = trackOutcome(
      locks.run('a', (lease) => {
        isHeld = lease.state === 'held'
      }),
    )
    for (let each = 0; each < instants; each += 1) await Promise.resolve()
    const closing = locks.close()
    await closing
    expect(isHeld, `${instants} instants`).not.toBe(false)
    expect(run.settled).toBe(true)
    expect(await isFree('a')).toBe(true)
  }
})
