/** When the Redis backend replaces its subscription, and when it makes all requests poll. */

import { expect, test } from 'vitest'
import { ConnectionManager } from '../../../src/backend-kit/connection/connection-manager.ts'
import type { Connection } from '../../../src/backends/redis/drivers/connection.ts'
import { KeyBuilder } from '../../../src/backends/redis/queue/keys.ts'
import { Notifications } from '../../../src/backends/redis/queue/notifications.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'

const ref = { name: 'lock:a', ownerToken: 'owner' }

function setUp() {
  const time = simulatedTime()
  const runtime = time.runtime()
  const closings: AbortSignal[] = []
  const notifications = new Notifications(new KeyBuilder(), runtime, (_, onClose) => {
    return new ConnectionManager(runtime, async (_onLost, closing) => {
      closings.push(closing)
      closing.addEventListener('abort', onClose)
      return { async subscribe() {} } as unknown as Connection
    })
  })
  return { time, closings, notifications }
}

test.for([
  ['resets the subscription that missed it', false],
  ['spares a subscription that began later', true],
] as const)('a missed event %s', async ([, isReplaced]) => {
  const { time, closings, notifications } = setUp()
  notifications.trackWaiterAndSubscribe(ref)
  await time.advance(100)
  notifications.untrackAndCheckSubscription(ref)
  if (isReplaced) notifications.handleCommandConnectionLoss()
  await time.advance(500)
  notifications.trackWaiterAndSubscribe(ref)
  await time.advance(2000)
  expect(closings.map(({ aborted }) => aborted)).toEqual(isReplaced ? [true, false] : [true])
  notifications.close()
})

const CLAIM = { op: 'renew', ref, ttlMs: 1000 } as const
const RELEASE = { op: 'release', ref: { ...ref, ownerToken: 'holder' }, retainMs: 0 } as const

test.for([
  ['after a release expects no event', [RELEASE, CLAIM], false],
  ['before a release expects its event', [CLAIM, RELEASE], true],
] as const)('a claim %s', async ([, batch, isReset]) => {
  const { time, closings, notifications } = setUp()
  notifications.trackWaiterAndSubscribe(ref)
  await time.advance(100)
  notifications.recordBatch(batch)
  notifications.untrackAndCheckSubscription(ref)
  await time.advance(2000)
  expect(closings.map(({ aborted }) => aborted)).toEqual([isReset])
  notifications.close()
})

test('each outage of a cluster node causes one resync', async () => {
  const { time, notifications } = setUp()
  let resyncCount = 0
  notifications.subscribe(() => (resyncCount += 1))
  for (let attempt = 0; attempt < 60; attempt += 1) {
    notifications.handleNodeLoss('a:6379')
    await time.advance(1000)
  }
  expect(resyncCount).toBe(1)
  notifications.handleNodeLoss('b:6379')
  expect(resyncCount).toBe(2)
  await time.advance(2000)
  notifications.handleNodeLoss('a:6379')
  expect(resyncCount).toBe(3)
})
