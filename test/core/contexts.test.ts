/** What this library does by itself belongs to no request of the program. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { expect, test } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import { connect } from '../../src/index.ts'

test('a lease that outlives its request is renewed outside of it', async () => {
  const request = new AsyncLocalStorage<string>()
  const store = memoryBackend()
  const execute = store.execute.bind(store)
  const renewedIn = new Promise<string | undefined>((resolve) => {
    store.execute = (commands) => {
      if (commands.some(({ op }) => op === 'renew')) resolve(request.getStore())
      return execute(commands)
    }
  })
  const locks = connect(store, { ttl: '1s' })
  await request.run('GET /', () => locks.acquire('a'))
  expect(await renewedIn).toBeUndefined()
  await locks.close()
})
