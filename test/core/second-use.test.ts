/** A client, a lease and a job handle the second incident like the first, and after a long history. */

import { expect, test } from 'vitest'
import { BackendError } from '../../src/errors/errors.ts'
import { collectWarnings, createWorld, trackOutcome } from '../harness/helpers/world.ts'
import type { Fault } from '../harness/proxies/faulty-backend.ts'

function setUp() {
  let fault: Fault | undefined
  const world = createWorld({ plan: () => fault })
  /** Makes each request fail for this long. */
  const failFor = (ms: number, message = 'refused'): void => {
    fault = { fail: new BackendError('UNAVAILABLE', message) }
    world.serverRuntime.after(ms, () => (fault = undefined))
  }
  return { ...world, failFor }
}

test('a job that was stopped before still outlasts a short outage', async () => {
  const { time, locks, failFor } = setUp()
  const job = locks.job('report', { cron: '@hourly' }, () => {})
  await job.stop()
  failFor(1000)
  expect(await time.runUntilSettled(job.run())).toMatchObject({ status: 'ran' })
})

test('a started job warns once of each outage', async () => {
  const warnings = collectWarnings()
  const { time, locks, failFor } = setUp()
  const errors: unknown[] = []
  locks.job('report', { cron: '@daily' }, () => {}).start({ onError: (each) => errors.push(each) })
  for (const count of [1, 2]) {
    await time.advance(290_000)
    failFor(20_000)
    await time.advance(25_000)
    expect(errors).toHaveLength(count)
  }
  expect(warnings[0]).toContain('cannot start')
})

test('the outage of a long-time waiter counts from the last reply', async () => {
  const { time, locks, peer, failFor } = setUp()
  await peer.locks.acquire('a', { maxHold: Infinity })
  const waiter = trackOutcome(locks.acquire('a', { wait: '1m' }))
  await time.advance(50_000)
  failFor(60_000)
  await time.advance(15_000)
  expect(String(waiter.error)).toMatch(/unavailable for 1\d(\.\d)? s/)
})

test('a loss does not name the error of an outage that the lease has survived', async () => {
  const { time, locks, failFor } = setUp()
  const lease = await locks.acquire('a', { ttl: '3s' })
  failFor(1500)
  await time.advance(5000)
  expect(lease.state).toBe('held')
  time.block(3000)
  expect(lease.signal.reason.message).toMatch(/^(?!.*refused).*event loop was blocked/)
})

test('a client without events notices each removal long before its next renewal', async () => {
  const { time, locks, peer } = createWorld({ plan: 'no-events' })
  for (const idleMs of [0, 0, 10_000]) {
    await time.advance(idleMs)
    const lease = await locks.acquire('a', { ttl: '1h' })
    await peer.locks.admin.forceRelease('a', lease.fencingToken)
    await time.advance(3000)
    expect(lease.state).toBe('lost')
  }
})

test('ping tries a write again later, and does not name an error that is over', async () => {
  let fault: Fault | undefined
  const { time, locks } = createWorld({ plan: (op) => (op === 'acquire' ? fault : undefined) })
  const ping = (next: Fault | undefined): Promise<string> => {
    fault = next
    return time.runUntilSettled(locks.ping()).then(() => 'healthy', String)
  }
  expect(await ping({ fail: new BackendError('STORE_FULL', 'disk full') })).toContain('disk full')
  expect(await ping(undefined)).toBe('healthy')
  await time.advance(60_000)
  expect(await ping({ lose: 'request', silent: true })).toMatch(/confirm a write within [\d.]+ s$/)
})
