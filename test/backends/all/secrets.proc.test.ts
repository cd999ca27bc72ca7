/**
 * A server rejects a write, and its driver adds the statement to the error. Errors go into logs, so
 * they must contain no owner token.
 */

import { inspect } from 'node:util'
import { PGlite } from '@electric-sql/pglite'
import { MongoClient } from 'mongodb'
import { createConnection, type RowDataPacket } from 'mysql2/promise'
import pg from 'pg'
import { expect, test, vi } from 'vitest'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import {
  DatabaseServer,
  MARIADB,
  POSTGRES,
  SINGLE_MONGODB,
} from '../../harness/servers/database.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'

type Client = NonNullable<Parameters<typeof connect>[0]>

interface Setup {
  readonly client: Client
  /**
   * Makes the server reject writes, and returns the stored text that has the holder's owner token.
   */
  rejectWrites(): Promise<string>
}

const REJECT_WRITES_SQL = 'ALTER TABLE holdfast.names ADD CHECK (request_count = 0) NOT VALID'
const HEAD_TOKEN_SQL = 'SELECT (head).owner_token AS id FROM holdfast.names'

const SETUPS: Readonly<
  Record<string, readonly [kind: typeof POSTGRES | undefined, start: () => Promise<Setup>]>
> = {
  mysql: [
    MARIADB,
    async () => {
      const { server, url } = await startMariadb()
      closeAfterTest(server)
      const rejectWrites = async (): Promise<string> => {
        const admin = closeAfterTest(await createConnection(url))
        const [[row]] = await admin.query<RowDataPacket[]>('SELECT value AS text FROM holdfast')
        await admin.query('SET GLOBAL tx_read_only = 1')
        return String(row!['text'])
      }
      return { client: url, rejectWrites }
    },
  ],
  postgres: [
    POSTGRES,
    async () => {
      const server = closeAfterTest(await DatabaseServer.start(POSTGRES))
      const client = `postgres://test@127.0.0.1:${server.port}/postgres`
      const rejectWrites = async (): Promise<string> => {
        const admin = closeAfterTest(new pg.Client({ connectionString: client }))
        await admin.connect()
        await admin.query(REJECT_WRITES_SQL)
        return JSON.stringify((await admin.query(HEAD_TOKEN_SQL)).rows[0])
      }
      return { client, rejectWrites }
    },
  ],
  PGlite: [
    undefined,
    async () => {
      const client = closeAfterTest(new PGlite())
      const rejectWrites = async (): Promise<string> => {
        await client.query(REJECT_WRITES_SQL)
        return JSON.stringify((await client.query(HEAD_TOKEN_SQL)).rows[0])
      }
      return { client, rejectWrites }
    },
  ],
  mongodb: [
    SINGLE_MONGODB,
    async () => {
      const server = closeAfterTest(await DatabaseServer.start(SINGLE_MONGODB))
      const client = `mongodb://127.0.0.1:${server.port}/shop`
      const rejectWrites = async (): Promise<string> => {
        const admin = closeAfterTest(new MongoClient(client))
        const { value: text } = (await admin.db().collection('holdfast').findOne({}))!
        const change = { collMod: 'holdfast', validator: { text: { $type: 'int' } } }
        // The server refuses this while it builds the index.
        await vi.waitFor(() => admin.db().command(change), { timeout: 30_000 })
        return String(text)
      }
      return { client, rejectWrites }
    },
  ],
}

test.for(Object.entries(SETUPS))('%s', async ([, [kind, start]], { skip }) => {
  if (kind && DatabaseServer.isMissing(kind)) return skip()
  const { client, rejectWrites } = await start()
  const [holder, other] = [
    closeAfterTest(connect(client)),
    closeAfterTest(connect(client, { requestTimeoutMs: 2000 })),
  ]
  await holder.acquire('a', { ttl: '10m' })
  const [, token] = /"(?:id|ownerToken)":"([^"]+)"/.exec(await rejectWrites())!
  const error = await other.acquire('a').catch((thrown: unknown) => thrown)
  expect(error).toBeInstanceOf(Error)
  expect(inspect(error, { depth: Infinity, showHidden: true })).not.toContain(token)
})
