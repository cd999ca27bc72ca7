import { expect, test } from 'vitest'
import { trackOutcome, createWorld } from '../harness/helpers/world.ts'

test('a waiting writer stops later readers', async () => {
  const { time, locks, peer, createProcess } = createWorld()
  const reader = await locks.readWriteLock('a').readLock().acquire()
  const writer = trackOutcome(peer.locks.readWriteLock('a').writeLock().acquire())
  await time.flush()
  const late = trackOutcome(createProcess().locks.readWriteLock('a').readLock().acquire())
  await time.advance(60_000)
  expect([writer.settled, late.settled]).toEqual([false, false])
  await reader.release()
  await time.advance(1)
  expect([writer.settled, late.settled]).toEqual([true, false])
  await writer.value!.release()
  await time.advance(1)
  expect(late.value?.fencingToken).toBeGreaterThan(writer.value!.fencingToken)
})
