import { setImmediate } from 'node:timers/promises'
import { expect, onTestFinished, test, vi } from 'vitest'
import { createWatch } from '../../src/store/create-watch.ts'

type Follow = Parameters<typeof createWatch>[0]
const fail = (): Promise<never> => Promise.reject(new Error('reset'))

test.for<[string, Follow, number[]]>([
  ['ends is opened again', async (_, report) => (report(), true), [2, 4]],
  ['fails is opened again', (_, report) => (report(), fail()), [2, 4]],
  ['cannot be opened is tried again, but is not active', fail, [2, 0]],
  ['is refused leaves the store to polls', async () => false, [1, 0]],
])('a stream that %s', async ([, follow, counts]) => {
  vi.useFakeTimers()
  onTestFinished(() => void vi.useRealTimers())
  const [open, onChange] = [vi.fn<Follow>(follow), vi.fn<() => void>()]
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
