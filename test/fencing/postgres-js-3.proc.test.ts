/** The guard refuses postgres.js 3, and accepts version 4, under Drizzle and through an adapter. */

import { drizzle } from 'drizzle-orm/postgres-js'
import postgres from 'postgres'
import postgres3 from 'postgres3'
import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest'
import { postgresGuard, type TransactionGuard } from '../../src/fencing/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { collectWarnings } from '../harness/helpers/world.ts'
import { DatabaseServer, POSTGRES } from '../harness/servers/database.ts'

type Client = postgres.Sql
type Guard = Pick<TransactionGuard<unknown>, 'schema' | 'transaction'>

let server: DatabaseServer

const getUrl = (): string => `postgres://test@127.0.0.1:${server.port}/postgres`
const holder = (fencingToken: bigint) => ({ prefix: '', name: 'seat', fencingToken })
const ignore = (): void => {}

function open(driver: unknown): Client {
  return closeAfterTest((driver as typeof postgres)(getUrl(), { max: 1, onnotice: ignore }))
}

const GUARDS: Record<string, (client: Client) => Guard> = {
  'the adapter of the docs': (client) =>
    postgresGuard<postgres.TransactionSql>({
      transact: (fn) => client.begin(fn),
      query: (tx, sql) => tx.unsafe(sql),
    }),
  'an adapter that copies the rows': (client) =>
    postgresGuard<postgres.TransactionSql>({
      transact: (fn) => client.begin(fn),
      query: async (tx, sql) => [...(await tx.unsafe(sql))],
    }),
  'an adapter that wraps the transaction': (client) =>
    postgresGuard<{ readonly inner: postgres.TransactionSql }>({
      transact: (fn) => client.begin((inner) => fn({ inner })),
      query: (tx, sql) => tx.inner.unsafe(sql),
    }),
  Drizzle: (client) => postgresGuard(drizzle(client)),
}

describe.skipIf(DatabaseServer.isMissing(POSTGRES))('postgres.js', () => {
  beforeAll(async () => {
    server = await DatabaseServer.start(POSTGRES)
  })
  afterAll(() => server.end())

  describe.each(Object.entries(GUARDS))('through %s', (_name, createGuard) => {
    test.for(['exists', 'is missing'])('version 3 is refused if the table %s', async (table) => {
      const client = open(postgres3)
      const guard = createGuard(client)
      await client.unsafe('DROP SCHEMA IF EXISTS holdfast CASCADE')
      if (table === 'exists') await client.unsafe(guard.schema)
      const fn = vi.fn<() => void>()
      for (const fencingToken of [1n, 2n])
        await expect(guard.transaction(holder(fencingToken), fn)).rejects.toMatchObject({
          code: 'INVALID_ARGUMENT',
          message: expect.stringContaining('needs postgres.js 4'),
        })
      expect(fn).not.toHaveBeenCalled()
      expect([...(await client`SELECT 1 AS one`)]).toEqual([{ one: 1 }])
    })

    test('version 4 checks tokens', async () => {
      collectWarnings()
      const client = open(postgres)
      const guard = createGuard(client)
      await client.unsafe('DROP SCHEMA IF EXISTS holdfast CASCADE')
      const options = { isolationLevel: 'serializable' } as const
      expect(await guard.transaction(holder(2n), () => 'sold', options)).toBe('sold')
      await expect(guard.transaction(holder(1n), ignore)).rejects.toMatchObject({
        code: 'STALE_FENCING_TOKEN',
      })
    })
  })
})
