/** A backend that the application has passed to `connect` outlives the client. */

import { expect, test, vi } from 'vitest'
import { connect as connectToStore, createBackend } from '../../src/entry-points/store.ts'
import { connect } from '../../src/index.ts'
import { memoryBackend, simulatedTime } from '../../src/testing/index.ts'

function createStore() {
  return {
    kind: 'empty',
    read: async () => ({ version: '', value: '', nowMs: Date.now() }),
    compareAndSet: async () => true,
    close: vi.fn<() => Promise<void>>(async () => {}),
  }
}

test('another client takes over when the leader closes', async () => {
  const time = simulatedTime()
  const backend = memoryBackend({ clocks: time.runtime() })
  const events: string[] = []
  const [first, second] = ['first', 'second'].map((name) => {
    const locks = connect(backend, { runtime: time.runtime() })
    locks.election('feed').campaign({
      onStartedLeading: () => void events.push(`${name} leads`),
      onStoppedLeading: () => void events.push(`${name} stops`),
    })
    return locks
  })
  await time.flush()
  await first!.close()
  await time.flush()
  await second!.close()
  expect(events).toEqual(['first leads', 'first stops', 'second leads', 'second stops'])
})

test('a closed client no longer reaches the open backend', async () => {
  const backend = memoryBackend()
  const closed = connect(backend)
  await using other = connect(backend)
  const { token, fencingToken } = await other.acquire('a', { detached: true, ttl: '1h' })
  await closed.close()
  for (const call of [
    () => closed.acquire('b'),
    () => closed.release('a', token),
    () => closed.ping(),
    () => closed.admin.inspect('a'),
    () => closed.admin.forceRelease('a', fencingToken),
    () => closed.admin.diagnose(),
    () => Array.fromAsync(closed.admin.list()),
  ])
    await expect(call(), String(call)).rejects.toMatchObject({ code: 'CLOSED' })
  expect(await other.release('a', token)).toBe(true)
})

test.each([connect, connectToStore])('only the backend closes its store (%#)', async (open) => {
  const store = createStore()
  const backend = createBackend(store)
  await open(backend).close()
  expect(store.close).not.toHaveBeenCalled()
  await backend.close()
  expect(store.close).toHaveBeenCalledOnce()
})

test('a client closes the backend that it has created for a store', async () => {
  const store = createStore()
  await connectToStore(store).close()
  expect(store.close).toHaveBeenCalledOnce()
})
