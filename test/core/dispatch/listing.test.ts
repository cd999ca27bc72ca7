/** A page of a listing cannot be resent, so a ping first replaces a connection that may be dead. */

import { expect, test } from 'vitest'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import type { Backend } from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors/errors.ts'
import { connect } from '../../../src/index.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'
import { trackOutcome } from '../../harness/helpers/world.ts'

/** Starts a listing of four locks, on a server that returns each in a page of its own. */
async function startListing() {
  const time = simulatedTime()
  const shared = memoryBackend({ clocks: time.runtime() })
  const server = { state: 'up' as 'up' | 'refusing' | 'silent', pingCount: 0 }
  const reply = async <T>(result: T): Promise<Awaited<T>> => {
    if (server.state === 'silent') await new Promise(() => {})
    if (server.state === 'refusing') throw new BackendError('UNAVAILABLE', 'connection refused')
    return await result
  }
  const backend: Backend = {
    kind: 'paged',
    execute(commands) {
      server.pingCount += commands.filter(({ op }) => op === 'inspect').length
      return shared.execute(commands).map(reply)
    },
    async *list(prefixes) {
      for (const queue of (await Array.fromAsync(shared.list(prefixes))).flat())
        yield reply([queue])
    },
    resetConnections() {},
    subscribe: (listener) => shared.subscribe(listener),
    diagnose: async () => [],
    close: () => shared.close(),
  }
  const locks = connect(backend, { runtime: time.runtime() })
  for (const name of ['a', 'b', 'c', 'd']) await locks.acquire(name, { detached: true, ttl: '1h' })
  const listing = locks.admin.list()
  await listing.next()
  return { time, server, listing }
}

test('a listing pings before its first page, and again only after a pause', async () => {
  const { time, server, listing } = await startListing()
  await listing.next()
  await listing.next()
  expect(server.pingCount).toBe(1)
  await time.advance(1000)
  expect(await listing.next()).toMatchObject({ value: { name: 'd' } })
  expect(server.pingCount).toBe(2)
})

test.for(['refusing', 'silent'] as const)(
  'a server that is %s from the second page on gets one request timeout',
  async (state) => {
    const { time, server, listing } = await startListing()
    server.state = state
    const page = trackOutcome(listing.next())
    await time.advance(4999)
    expect(page.settled).toBe(false)
    await time.advance(2)
    expect(page.error).toMatchObject({ code: 'UNAVAILABLE' })
  },
)
