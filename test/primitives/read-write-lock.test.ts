import { expect, test } from 'vitest'
import { outcomeOf, world } from '../core/helpers.ts'

test('a waiting writer stops later readers', async () => {
  const { time, locks, other, process } = world()
  const reader = await locks.rw('a').read().acquire()
  const writer = outcomeOf(other.locks.rw('a').write().acquire())
  await time.settle()
  const late = outcomeOf(process().locks.rw('a').read().acquire())
  await time.advance(60_000)
  expect([writer.settled, late.settled]).toEqual([false, false])
  await reader.release()
  await time.advance(1)
  expect([writer.settled, late.settled]).toEqual([true, false])
  await writer.value!.release()
  await time.advance(1)
  expect(late.value?.fence).toBeGreaterThan(writer.value!.fence)
})
