/** The polls of MySQL and the change events of MongoDB carry the document, unless it is long. */

import { describe, expect, test } from 'vitest'
import { createBackendForUrl } from '../../src/connect/connect.ts'
import type { HeldResult } from '../../src/contract.ts'
import { MAX_ATTACHED_VALUE_LENGTH } from '../../src/store/pooled-store.ts'
import { closeAfterFile, closeAfterTest } from '../harness/helpers/cleanup.ts'
import { bindCommands } from '../harness/helpers/commands.ts'
import { DatabaseServer, MARIADB, MONGODB } from '../harness/servers/database.ts'
import { startMariadb } from '../harness/servers/mariadb.ts'

const TTL_MS = 60_000

const mariadb = DatabaseServer.isMissing(MARIADB) ? undefined : await startMariadb()
if (mariadb) closeAfterFile(mariadb.server)
const mongodb = DatabaseServer.isMissing(MONGODB)
  ? undefined
  : closeAfterFile(await DatabaseServer.start(MONGODB))

describe.for([
  { kind: 'mysql', url: mariadb?.url },
  { kind: 'mongodb', url: mongodb && `mongodb://127.0.0.1:${mongodb.port}/shop` },
])('$kind', ({ url = '' }) => {
  test.skipIf(!url)(
    'a promoted waiter reads before its claim only if the document is long',
    async () => {
      const holder = bindCommands(closeAfterTest(createBackendForUrl(url)))
      const waiter = closeAfterTest(createBackendForUrl(url))
      const handOver = async (metadata: string): Promise<'read' | 'no read'> => {
        const name = crypto.randomUUID()
        const request = {
          name,
          weight: 1,
          capacity: 1,
          ttlMs: TTL_MS,
          waiterTtlMs: TTL_MS,
          blocking: true,
        }
        const first = { ...request, ownerToken: 'first' }
        const second = { ...request, ownerToken: 'second', metadata }
        await holder.acquire(first)
        await bindCommands(waiter).acquire(second)
        const woken = new Promise((resolve) => waiter.subscribe(resolve))
        await holder.release(first)
        await woken
        const claim = await waiter.execute([
          { op: 'renew', ref: second, ttlMs: TTL_MS } as const,
        ])[0]
        expect(claim).toMatchObject({ status: 'held' })
        // A write without a read deducts the tolerance of its clock estimate.
        return (claim as HeldResult).ttlMs < TTL_MS - 10 ? 'no read' : 'read'
      }
      // On a busy machine, the claim can miss that tolerance, and is then repeated after a read.
      await expect.poll(() => handOver('short'), { timeout: 20_000 }).toBe('no read')
      expect(await handOver('x'.repeat(MAX_ATTACHED_VALUE_LENGTH))).toBe('read')
    },
  )
})
