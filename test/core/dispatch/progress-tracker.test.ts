/** Rules of progress and flow control that no other fast test depends on. */

import { expect, test } from 'vitest'
import { getQueueName } from '../../../src/command.ts'
import { countOutcomes, createSlowServer } from '../slow-server.ts'

test('a short wait on a hung shard reports an outage, although other shards reply', async () => {
  const server = createSlowServer(1)
  const { time, locks } = server
  server.getDelayMs = (command) => (getQueueName(command).includes('hung') ? Infinity : 0)
  const counts = countOutcomes(1, () => locks.acquire('hung', { wait: '2s' }))
  for (let elapsedMs = 0; elapsedMs < 2200; elapsedMs += 100) {
    countOutcomes(1, () => locks.admin.inspect('healthy'))
    await time.advance(100)
  }
  expect(counts).toEqual({ UNAVAILABLE: 1 })
})

test('a queue of slow writes does not time out while reads overtake it', async () => {
  const server = createSlowServer(0)
  const { time, locks } = server
  // The reply to the client's very first command must not hide later progress.
  await time.runUntilSettled(locks.admin.inspect('other'))
  let writeCount = 0
  server.getDelayMs = ({ op }) => (op === 'acquire' ? 400 * (writeCount += 1) : 0)
  const counts = countOutcomes(20, (index) => locks.tryAcquire(`a:${index}`, { ttl: '1h' }))
  for (let elapsedMs = 0; elapsedMs < 9000; elapsedMs += 100) {
    countOutcomes(1, () => locks.admin.inspect('other'))
    await time.advance(100)
  }
  expect(counts).toEqual({ ok: 20 })
})

test('the window grows again after a lasting rise in latency', async () => {
  const server = createSlowServer(0)
  const { time, locks } = server
  await time.runUntilSettled(locks.admin.inspect('a'))
  server.getDelayMs = () => 500
  const counts = countOutcomes(600, (index) => locks.admin.inspect(`a:${index}`))
  await time.advance(10_000)
  expect(counts).toEqual({ ok: 600 })
})
