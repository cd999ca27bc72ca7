/** A grant without an event shows that a subscription is dead, but says nothing about a later one. */
import { expect, test } from 'vitest'
import type { Connection } from '../../../src/backends/redis/drivers/connection.ts'
import { KeyBuilder } from '../../../src/backends/redis/queue/keys.ts'
import { Notifications } from '../../../src/backends/redis/queue/notifications.ts'
import { ConnectionManager } from '../../../src/backends/shared/connection-manager.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'

test.for([
  ['resets the subscription that missed it', false],
  ['spares a subscription that began later', true],
] as const)('a missed event %s', async ([, isReplaced]) => {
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
  const ref = { name: 'lock:a', ownerToken: 'owner' }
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
