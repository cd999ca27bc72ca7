/** An optimistic write uses an estimate of the store's clock. A wrong estimate must not matter. */

import { MongoClient } from 'mongodb'
import { describe, expect, test, vi } from 'vitest'
import { createBackendForUrl } from '../../src/connect/connect.ts'
import type { Backend, LockRequest } from '../../src/contract.ts'
import { realRuntime } from '../../src/runtime/runtime.ts'
import { closeAfterFile, closeAfterTest } from '../harness/helpers/cleanup.ts'
import { bindCommands, createRequest } from '../harness/helpers/commands.ts'
import { DatabaseServer, MARIADB, SINGLE_MONGODB } from '../harness/servers/database.ts'
import { startMariadb } from '../harness/servers/mariadb.ts'

const TTL_MS = 20_000

const mariadb = DatabaseServer.isMissing(MARIADB) ? undefined : await startMariadb()
if (mariadb) closeAfterFile(mariadb.server)
const mongodb = DatabaseServer.isMissing(SINGLE_MONGODB)
  ? undefined
  : closeAfterFile(
      await DatabaseServer.start({
        ...SINGLE_MONGODB,
        args: (...serverArgs) => [
          ...SINGLE_MONGODB.args(...serverArgs),
          '--setParameter=enableTestCommands=1',
        ],
      }),
    )
const mongodbUrl = mongodb && `mongodb://127.0.0.1:${mongodb.port}/shop`

function createTry(name: string, ownerToken: string): LockRequest {
  const ttls = { ttlMs: TTL_MS, waiterTtlMs: TTL_MS }
  return createRequest(name, { ownerToken, weight: 1, capacity: 1, blocking: false, ...ttls })
}

/** Runs `work` with both clocks of this process shifted. The server's clock stays correct. */
async function withClocksShifted<T>(ms: number, work: () => Promise<T>): Promise<T> {
  const spies = (['monotonicMs', 'wallMs'] as const).map((clock) => {
    const read = realRuntime[clock].bind(realRuntime)
    return vi.spyOn(realRuntime, clock).mockImplementation(() => read() + ms)
  })
  try {
    return await work()
  } finally {
    for (const spy of spies) spy.mockRestore()
  }
}

/** Uses a name until the backend writes it without reading it first. */
async function warmUp(backend: Backend, name: string): Promise<void> {
  const { acquire, release } = bindCommands(backend)
  for (const ownerToken of ['warm-1', 'warm-2']) {
    await acquire(createTry(name, ownerToken))
    await release(createTry(name, ownerToken))
  }
}

describe.for([
  { kind: 'mysql', url: mariadb?.url },
  { kind: 'mongodb', url: mongodbUrl },
])('$kind', ({ url = '' }) => {
  const openBackend = (): Backend => closeAfterTest(createBackendForUrl(url))

  test.skipIf(!url)('a client whose clocks ran ahead does not expire a live holder', async () => {
    const [holder, client] = [bindCommands(openBackend()), bindCommands(openBackend())]
    await holder.acquire(createTry('ahead', 'holder'))
    for (const ownerToken of ['1', '2']) await client.acquire(createTry('ahead', ownerToken))
    const result = await withClocksShifted(2 * TTL_MS, () =>
      client.acquire(createTry('ahead', '3')),
    )
    expect(result).toMatchObject({ status: 'rejected' })
  })

  test.skipIf(!url)(
    'a lease that a client acquires after its clocks were paused lasts for its ttl',
    async () => {
      const paused = openBackend()
      await warmUp(paused, 'behind')
      const result = await withClocksShifted(-2 * TTL_MS, () =>
        bindCommands(paused).acquire(createTry('behind', 'holder')),
      )
      expect(result).toMatchObject({ status: 'held' })
      expect(await bindCommands(openBackend()).acquire(createTry('behind', 'other'))).toMatchObject(
        {
          status: 'rejected',
        },
      )
    },
  )
})

test.skipIf(!mongodbUrl)(
  'mongodb: locks work on a server that cannot check a deadline',
  async () => {
    const backend = closeAfterTest(createBackendForUrl(mongodbUrl!))
    const admin = closeAfterTest(new MongoClient(mongodbUrl!)).db('admin')
    await warmUp(backend, 'unsupported')
    const BAD_VALUE = 2
    const data = { errorCode: BAD_VALUE, failCommands: ['update'] }
    await admin.command({ configureFailPoint: 'failCommand', mode: { times: 1 }, data })
    expect(await bindCommands(backend).acquire(createTry('unsupported', 'holder'))).toMatchObject({
      status: 'held',
    })
  },
)
