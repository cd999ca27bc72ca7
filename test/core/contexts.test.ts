/** Events run in the async context of their call, and background work in that of no call. */

import { AsyncLocalStorage } from 'node:async_hooks'
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { expect, onTestFinished, test, vi } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import { connect } from '../../src/index.ts'
import { trackOutcome, createWorld } from '../harness/helpers/world.ts'

const requestContext = new AsyncLocalStorage<string>()

test('a lease that outlives its request is renewed outside of it', async () => {
  const store = memoryBackend()
  const execute = store.execute.bind(store)
  const renewedIn = new Promise<string | undefined>((resolve) => {
    store.execute = (commands) => {
      if (commands.some(({ op }) => op === 'renew')) resolve(requestContext.getStore())
      return execute(commands)
    }
  })
  const locks = connect(store, { ttl: '1s' })
  await requestContext.run('GET /', () => locks.acquire('a'))
  expect(await renewedIn).toBeUndefined()
  await locks.close()
})

/** Records each distinct pair of an event or warning and the request in whose context it ran. */
function recordContexts(...events: string[]): Set<string> {
  const contexts = new Set<string>()
  for (const event of events) {
    const listener = (): void => void contexts.add(`${event} in ${requestContext.getStore()}`)
    subscribe(`holdfast:${event}`, listener)
    onTestFinished(() => void unsubscribe(`holdfast:${event}`, listener))
  }
  const record = (code?: string): void =>
    void contexts.add(`${code} in ${requestContext.getStore()}`)
  const spy = vi
    .spyOn(process, 'emitWarning')
    .mockImplementation((_, options) => record((options as { code?: string }).code))
  const onWarning = (warning: Error & { code?: string }): void => record(warning.code)
  process.on('warning', onWarning)
  onTestFinished(() => {
    spy.mockRestore()
    process.off('warning', onWarning)
  })
  return contexts
}

test('the events of a waiter run in its context', async () => {
  const { time, locks, peer } = createWorld()
  const holder = await requestContext.run('holder', () => peer.locks.acquire('a'))
  const contexts = recordContexts('queued', 'slow-acquire', 'acquire', 'acquire-failed')
  const first = requestContext.run('first', () => locks.acquire('a'))
  trackOutcome(requestContext.run('second', () => locks.acquire('a', { wait: '8s' })))
  await time.advance(10_000)
  await requestContext.run('holder', () => holder.release())
  await time.runUntilSettled(first)
  expect([...contexts]).toEqual([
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
  await requestContext.run('earlier', () => locks.run('b', () => {}))
  const lease = await requestContext.run('holder', () => locks.acquire('a', { ttl: '3s' }))
  const contexts = recordContexts('renew', 'suspended', 'lost', 'release', 'unavailable')
  await time.advance(2000)
  isDown = true
  await time.advance(5000)
  trackOutcome(requestContext.run('waiter', () => locks.acquire('c', { wait: '1s' })))
  await time.advance(2000)
  isDown = false
  await time.runUntilSettled(requestContext.run('another', () => lease.release()))
  expect([...contexts]).toEqual([
    'renew in holder',
    'suspended in holder',
    'lost in holder',
    'HOLDFAST_LEASE_LOST in holder',
    'unavailable in waiter',
    'release in holder',
  ])
})

test('the warnings about one call run in its context', async () => {
  const { time, locks, peer } = createWorld()
  await peer.locks.acquire('busy', { maxHold: Infinity })
  const contexts = recordContexts('job')
  const hang = (): Promise<void> => new Promise(() => {})
  trackOutcome(requestContext.run('waiter', () => locks.acquire('busy')))
  trackOutcome(
    requestContext.run('tick', () => locks.job('report', { cron: '* * * * *' }, hang).run()),
  )
  const candidate = requestContext.run('candidate', () =>
    locks.election('leader').campaign({ onStartedLeading: hang }),
  )
  await time.advance(60_000)
  void requestContext.run('another', () => candidate.stop())
  await time.advance(10_000)
  expect([...contexts]).toEqual([
    'job in tick',
    'HOLDFAST_SLOW_ACQUIRE in waiter',
    'HOLDFAST_JOB_OVERDUE in tick',
    'HOLDFAST_GRACE_PERIOD_EXCEEDED in candidate',
  ])
  contexts.clear()
  await time.runUntilSettled(requestContext.run('shutdown', () => locks.close()))
  expect([...contexts]).toContain('HOLDFAST_GRACE_PERIOD_EXCEEDED in tick')
})
