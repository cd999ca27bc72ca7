/** A server refuses a write, and its client adds to the error what it has sent. Errors go into logs, so no owner token may be in them. */
import { inspect } from 'node:util'
import { PGlite } from '@electric-sql/pglite'
import { MongoClient } from 'mongodb'
import type { RowDataPacket } from 'mysql2/promise'
import { createConnection } from 'mysql2/promise'
import pg from 'pg'
import { expect, test, vi } from 'vitest'
import { connect } from '../../harness/connect.ts'
import {
  DatabaseServer,
  MARIADB,
  POSTGRES,
  SINGLE_MONGODB,
} from '../../harness/servers/database.ts'
import { closeAfterTest } from '../helpers/cleanup.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'

type Client = NonNullable<Parameters<typeof connect>[0]>

interface Place {
  readonly client: Client
  /** From now on, the server refuses to write. @returns the stored text that has the token of the holder */
  refuse(): Promise<string>
}

const REFUSE = 'ALTER TABLE holdfast.names ADD CHECK (request_count = 0) NOT VALID'
const FRONT = 'SELECT (head).owner_token AS id FROM holdfast.names'

const PLACES: Readonly<
  Record<string, readonly [kind: typeof POSTGRES | undefined, start: () => Promise<Place>]>
> = {
  mysql: [
    MARIADB,
    async () => {
      const { server, url } = await startMariadb()
      closeAfterTest(server)
      const refuse = async (): Promise<string> => {
        const admin = closeAfterTest(await createConnection(url))
        const [[row]] = await admin.query<RowDataPacket[]>('SELECT value AS text FROM holdfast')
        await admin.query('SET GLOBAL tx_read_only = 1')
        return String(row!['text'])
      }
      return { client: url, refuse }
    },
  ],
  postgres: [
    POSTGRES,
    async () => {
      const server = closeAfterTest(await DatabaseServer.start(POSTGRES))
      const client = `postgres://test@127.0.0.1:${server.port}/postgres`
      const refuse = async (): Promise<string> => {
        const admin = closeAfterTest(new pg.Client({ connectionString: client }))
        await admin.connect()
        await admin.query(REFUSE)
        return JSON.stringify((await admin.query(FRONT)).rows[0])
      }
      return { client, refuse }
    },
  ],
  PGlite: [
    undefined,
    async () => {
      const client = closeAfterTest(new PGlite())
      const refuse = async (): Promise<string> => {
        await client.query(REFUSE)
        return JSON.stringify((await client.query(FRONT)).rows[0])
      }
      return { client, refuse }
    },
  ],
  mongodb: [
    SINGLE_MONGODB,
    async () => {
      const server = closeAfterTest(await DatabaseServer.start(SINGLE_MONGODB))
      const client = `mongodb://127.0.0.1:${server.port}/shop`
      const refuse = async (): Promise<string> => {
        const admin = closeAfterTest(new MongoClient(client))
        const { value: text } = (await admin.db().collection('holdfast').findOne({}))!
        const change = { collMod: 'holdfast', validator: { text: { $type: 'int' } } }
        // The server refuses this while it builds the index.
        await vi.waitFor(() => admin.db().command(change), { timeout: 30_000 })
        return String(text)
      }
      return { client, refuse }
    },
  ],
}

test.for(Object.entries(PLACES))('%s', async ([, [kind, start]], { skip }) => {
  if (kind && DatabaseServer.isMissing(kind)) return skip()
  const { client, refuse } = await start()
  const [holder, other] = [
    closeAfterTest(connect(client)),
    closeAfterTest(connect(client, { requestTimeoutMs: 2000 })),
  ]
  await holder.acquire('a', { ttl: '10m' })
  const [, token] = /"(?:id|ownerToken)":"([^"]+)"/.exec(await refuse())!
  const error = await other.acquire('a').catch((thrown: unknown) => thrown)
  expect(error).toBeInstanceOf(Error)
  expect(inspect(error, { depth: Infinity, showHidden: true })).not.toContain(token)
})
