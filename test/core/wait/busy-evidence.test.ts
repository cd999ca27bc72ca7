/**
 * `LOCK_BUSY` means that the server told this call to wait or, before it answered this call, a
 * concurrent call of the same client for the same lock.
 */

import { expect, test } from 'vitest'
import { getQueueName } from '../../../src/command.ts'
import type { Locks } from '../../../src/index.ts'
import { trackOutcome } from '../../harness/helpers/world.ts'
import { createSlowServer } from '../slow-server.ts'

const BUSY = { settled: true, value: undefined }

/** Starts more waiters than the client has slots on the server. */
function crowd(locks: Locks): void {
  for (let count = 0; count < 40; count += 1) trackOutcome(locks.acquire('a', { wait: '1h' }))
}

test('a waiter that was queued before an outage does not show that the lock is busy', async () => {
  const server = createSlowServer(0)
  const { time, locks, peer } = server
  await time.runUntilSettled(peer.acquire('a'))
  trackOutcome(locks.acquire('a', { wait: '1h' }))
  await time.advance(100)
  server.getDelayMs = () => Infinity
  await time.advance(20_000)
  const trying = time.runUntilSettled(locks.tryAcquire('a', { wait: '1s' }))
  await expect(trying).rejects.toMatchObject({ code: 'UNAVAILABLE' })
})

test('a slow grant does not show that the lock is busy', async () => {
  const server = createSlowServer(0)
  const semaphore = server.locks.semaphore('a', 100)
  server.getDelayMs = () => 1200
  trackOutcome(semaphore.acquire({ ttl: 2200, wait: '1m' }))
  await server.time.advance(1300)
  expect(await server.time.runUntilSettled(semaphore.tryAcquire({ wait: '1s' }))).toBeDefined()
})

test('a call that has been granted the lock ignores those that wait behind it', async () => {
  const server = createSlowServer(0)
  // The grant arrives after 1.2 s, and the reply to its renewal would take as long again.
  server.getDelayMs = () => 1200
  const granted = trackOutcome(server.locks.acquire('a', { ttl: 2200, wait: 1500 }))
  await server.time.advance(1250)
  server.getDelayMs = ({ op }) => (op === 'acquire' ? 0 : 1200)
  trackOutcome(server.locks.acquire('a', { wait: '1m' }))
  await server.time.advance(1000)
  expect(granted.error).toMatchObject({ code: 'UNAVAILABLE' })
})

test.each([
  { name: 'a', code: 'LOCK_BUSY' },
  { name: 'b', code: 'UNAVAILABLE' },
])('an unanswered call for "a" gets $code if a call for "$name" must wait', async (row) => {
  const server = createSlowServer(0)
  await server.time.runUntilSettled(server.peer.acquire(row.name))
  server.getDelayMs = () => 1000
  const unanswered = trackOutcome(server.locks.acquire('a', { wait: 400 }))
  await server.time.advance(100)
  server.getDelayMs = () => 0
  trackOutcome(server.locks.acquire(row.name, { wait: '1m' }))
  await server.time.advance(400)
  expect(unanswered.error).toMatchObject({ code: row.code })
})

test('an answer counts even if its own caller has left', async () => {
  const server = createSlowServer(0, { waiterSlotsPerName: 1 })
  await server.time.runUntilSettled(server.peer.acquire('a'))
  server.getDelayMs = () => 200
  // The first answer arrives after 200 ms, and the second would arrive after 350 ms.
  const first = trackOutcome(server.locks.acquire('a', { wait: 150 }))
  const second = trackOutcome(server.locks.acquire('a', { wait: 300 }))
  await server.time.advance(1000)
  expect([first.error, second.error]).toMatchObject([
    { code: 'UNAVAILABLE' },
    { code: 'LOCK_BUSY' },
  ])
})

test.each([
  { mustWait: true, code: 'LOCK_BUSY' },
  { mustWait: false, code: 'UNAVAILABLE' },
])('contention with mustWait: $mustWait ends a wait with $code', async ({ mustWait, code }) => {
  const server = createSlowServer(0)
  server.getDelayMs = () => 1000
  const caller = trackOutcome(server.locks.acquire('a', { wait: 400 }))
  await server.time.advance(200)
  server.emit({ type: 'contention', name: getQueueName(server.log[0]!.command), mustWait })
  await server.time.advance(300)
  expect(caller.error).toMatchObject({ code })
})

test('a short try in the local queue ends within twice the latency of an earlier call', async () => {
  const server = createSlowServer(0)
  const { time, locks, peer } = server
  await time.runUntilSettled(peer.acquire('a'))
  server.getDelayMs = () => 300
  crowd(locks)
  const outcome = trackOutcome(locks.tryAcquire('a', { wait: '100ms' }))
  await time.advance(299)
  expect(outcome.settled).toBe(false)
  await time.advance(301)
  expect(outcome).toEqual(BUSY)
})

test('a hung shard does not hide that a lock on another shard is busy', async () => {
  const server = createSlowServer(0)
  const { time, locks, peer } = server
  server.getShard = (name) => (name.includes('hung') ? 'hung' : 'healthy')
  server.getDelayMs = (command) => (getQueueName(command).includes('hung') ? Infinity : 1)
  await time.runUntilSettled(peer.acquire('a'))
  crowd(locks)
  const outcomes = []
  for (let index = 0; index < 40; index += 1) {
    await time.advance(500)
    trackOutcome(locks.tryAcquire(`hung:${index}`))
    outcomes.push(trackOutcome(locks.tryAcquire('a')))
  }
  await time.advance(10)
  expect(outcomes).toEqual(outcomes.map(() => BUSY))
})
