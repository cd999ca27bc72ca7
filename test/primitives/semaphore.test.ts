import { expect, test } from 'vitest'
import { createWorld } from '../core/helpers.ts'

test('all callers must use the same capacity while the semaphore has holders', async () => {
  const { locks, peer } = createWorld()
  const lease = await locks.semaphore('a', 3).acquire()
  const mismatched = peer.locks.semaphore('a', 5).acquire()
  await expect(mismatched).rejects.toMatchObject({ code: 'CAPACITY_MISMATCH', lockName: 'a' })
  await expect(mismatched).rejects.toThrow('in use with 3 permits, not 5')
  await expect(peer.locks.semaphore('a', 5).tryAcquire()).rejects.toMatchObject({
    code: 'CAPACITY_MISMATCH',
  })
  await lease.release()
  await (await peer.locks.semaphore('a', 5).acquire({ permits: 5 })).release()
})
