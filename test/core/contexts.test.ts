/** Events run in the async context of their call, and background work in that of no call. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { expect, onTestFinished, test, vi } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import { connect } from '../../src/index.ts'
import { trackOutcome, createWorld } from './helpers.ts'

const request = new AsyncLocalStorage<string>()

test('a lease that outlives its request is renewed outside of it', async () => {
  const store = memoryBackend()
  const execute = store.execute.bind(store)
  const renewedIn = new Promise<string | undefined>((resolve) => {
    store.execute = (commands) => {
      if (commands.some(({ op }) => op === 'renew')) resolve(request.getStore())
      return execute(commands)
    }
  })
  const locks = connect(store, { ttl: '1s' })
  await request.run('GET /', () => locks.acquire('a'))
  expect(await renewedIn).toBeUndefined()
  await locks.close()
})

/** Records each distinct pair of an event or warning and the request in whose context it ran. */
function recordContexts(...events: string[]): Set<string> {
  const seen = new Set<string>()
  for (const event of events) {
    const listener = (): void => void seen.add(`${event} in ${request.getStore()}`)
    subscribe(`holdfast:${event}`, listener)
    onTestFinished(() => void unsubscribe(`holdfast:${event}`, listener))
  }
  const record = (code?: string): void => void seen.add(`${code} in ${request.getStore()}`)
  const spy = vi
    .spyOn(process, 'emitWarning')
    .mockImplementation((_, options) => record((options as { code?: string }).code))
  const onWarning = (warning: Error & { code?: string }): void => record(warning.code)
  process.on('warning', onWarning)
  onTestFinished(() => {
    spy.mockRestore()
    process.off('warning', onWarning)
  })
  return seen
}

test('the events of a waiter run in its context', async () => {
  const { time, locks, peer } = createWorld()
  const holder = await request.run('holder', () => peer.locks.acquire('a'))
  const seen = recordContexts('queued', 'slow-acquire', 'acquire', 'acquire-failed')
  const first = request.run('first', () => locks.acquire('a'))
  trackOutcome(request.run('second', () => locks.acquire('a', { wait: '8s' })))
  await time.advance(10_000)
  await request.run('holder', () => holder.release())
  await time.runUntilSettled(first)
  expect([...seen]).toEqual([
    'queued in first',
    'queued in second',
    'slow-acquire in first',
    'slow-acquire in second',
    'acquire-failed in second',
    'acquire in first',
  ])
})

test('the events of a lease run in the context that acquired it, even for a later subscriber', async () => {
  let isDown = false
  const { time, locks } = createWorld({ plan: () => (isDown ? { lose: 'request' } : undefined) })
  await request.run('earlier', () => locks.run('b', () => {}))
  const lease = await request.run('holder', () => locks.acquire('a', { ttl: '3s' }))
  const seen = recordContexts('renew', 'suspended', 'lost', 'release', 'unavailable')
  await time.advance(2000)
  isDown = true
  await time.advance(5000)
  trackOutcome(request.run('waiter', () => locks.acquire('c', { wait: '1s' })))
  await time.advance(2000)
  isDown = false
  await time.runUntilSettled(request.run('another', () => lease.release()))
  expect([...seen]).toEqual([
    'renew in holder',
    'suspended in holder',
    'lost in holder',
    'unavailable in waiter',
    'release in holder',
  ])
})

test('the warnings about one call run in its context', async () => {
  const { time, locks, peer } = createWorld()
  await peer.locks.acquire('busy')
  const seen = recordContexts('job')
  const never = (): Promise<void> => new Promise(() => {})
  trackOutcome(request.run('waiter', () => locks.acquire('busy')))
  trackOutcome(request.run('tick', () => locks.job('report', { every: '1m' }, never).run()))
  const candidate = request.run('candidate', () =>
    locks.election('leader').campaign({ onStartedLeading: never }),
  )
  await time.advance(60_000)
  void request.run('another', () => candidate.stop())
  await time.advance(10_000)
  expect([...seen]).toEqual([
    'job in tick',
    'HOLDFAST_SLOW_ACQUIRE in waiter',
    'HOLDFAST_JOB_OVERDUE in tick',
    'HOLDFAST_GRACE_PERIOD_EXCEEDED in candidate',
  ])
  seen.clear()
  await time.runUntilSettled(request.run('shutdown', () => locks.close()))
  expect([...seen]).toContain('HOLDFAST_GRACE_PERIOD_EXCEEDED in tick')
})
