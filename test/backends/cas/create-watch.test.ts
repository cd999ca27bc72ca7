import { setImmediate } from 'node:timers/promises'
import { expect, onTestFinished, test, vi } from 'vitest'
import { createWatch } from '../../../src/backends/cas/create-watch.ts'

test.for([
  ['ends is opened again', async (): Promise<boolean> => true, [2, 2]],
  ['fails is opened again', () => Promise.reject(new Error('reset')), [2, 2]],
  ['is refused leaves the store to polls', async (): Promise<boolean> => false, [1, 0]],
] as const)('a stream that %s, and the waiter polls', async ([, follow, counts]) => {
  vi.useFakeTimers()
  onTestFinished(() => void vi.useRealTimers())
  const [open, onChange] = [vi.fn<() => Promise<boolean>>(follow), vi.fn<() => void>()]
  const store = { watch: createWatch(open) }
  const stop = store.watch('a', onChange)
  await vi.advanceTimersByTimeAsync(1500)
  stop()
  await vi.advanceTimersByTimeAsync(5000)
  expect([open.mock.calls.length, onChange.mock.calls.length]).toEqual(counts)
})

test('after a refusal, no stream is opened for another document', async () => {
  const follow = vi.fn<() => Promise<boolean>>(async () => false)
  const watch = createWatch(follow)
  watch('a', () => {})
  await setImmediate()
  watch('b', () => {})
  expect(follow).toHaveBeenCalledOnce()
})
