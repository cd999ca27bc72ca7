/** The timeout of a request to the store. */
import { expect, test } from 'vitest'
import { StoreFixture } from '../../harness/helpers/store-fixture.ts'

test('a command to an unresponsive store times out', async () => {
  const fixture = new StoreFixture()
  const backend = fixture.createBackend({}, () => ({ read: () => new Promise(() => {}) }), {
    timeoutMs: 50,
  })
  await expect(fixture.acquire(backend)).rejects.toMatchObject({
    code: 'UNAVAILABLE',
    message: 'memory-store: the server did not reply within 50 ms',
  })
})
