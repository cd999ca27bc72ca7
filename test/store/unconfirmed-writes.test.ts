import { expect, test } from 'vitest'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'

test('a retried release reports its unconfirmed success, even after the cache has overflowed', async () => {
  const fixture = new StoreFixture()
  let losesReplies = false
  const backend = fixture.createBackend({}, (store) => ({
    async compareAndSet(request) {
      const isWritten = await store.compareAndSet(request)
      if (losesReplies) throw new Error('the reply was lost')
      return isWritten
    },
  }))
  const ref = fixture.createRequest()
  await fixture.acquire(backend, ref)
  const command = { op: 'release', ref, retainMs: 0 } as const
  const release = (): Promise<boolean[]> =>
    fixture.runUntilSettled(Promise.all(backend.execute([command])))
  losesReplies = true
  // The second attempt caches the empty queue, which is not worth keeping.
  await expect(release()).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  await expect(release()).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  losesReplies = false
  const others = Array.from({ length: 1100 }, (_, index) => `other-${index}`)
  await fixture.runUntilSettled(
    Promise.all(backend.execute(others.map((name) => ({ op: 'inspect', name })))),
  )
  expect(await release()).toEqual([true])
})
