/** What each SQL client's guard reports while its database is down. */

import pg from 'pg'
import { afterAll, describe, expect, test, vi } from 'vitest'
import { postgresGuard } from '../../src/fencing/index.ts'
import { isHoldfastError } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { TcpProxy } from '../harness/proxies/tcp-proxy.ts'
import { DatabaseServer, pgbouncer } from '../harness/servers/database.ts'
import { freePort } from '../harness/servers/free-port.ts'
import { type Client, CLIENTS, removePrismaClients } from './helpers/clients.ts'
import { TestDatabase } from './helpers/database.ts'

afterAll(removePrismaClients)

const holder = { prefix: '', name: 'seat', fencingToken: 1n }
const options = { acquireTimeoutMs: 3000 }

async function expectUnavailable({ guard }: Pick<Client, 'guard'>, title = ''): Promise<void> {
  const fn = vi.fn<() => void>()
  const error = await guard.transaction(holder, fn).catch((thrown: unknown) => thrown)
  expect(error, `${title} ${String(error)}`).toMatchObject({
    code: 'UNAVAILABLE',
    lockName: 'seat',
    cause: expect.toSatisfy((cause) => cause instanceof Error && !isHoldfastError(cause)),
  })
  expect(fn).not.toHaveBeenCalled()
}

for (const dialect of ['postgres', 'mysql'] as const)
  describe.skipIf(TestDatabase.isMissing(dialect))(`on ${dialect}`, () => {
    const db = new TestDatabase(dialect)
    const kinds = Object.entries(CLIENTS).filter(([, kind]) => kind.dialects.includes(dialect))

    test.for(kinds)('%s: a closed port is UNAVAILABLE', async ([, kind]) => {
      // Some clients connect when they are created.
      const proxy = await TcpProxy.start(db.port)
      const client = await kind.open(dialect, db.getUrl({ port: proxy.port }), options)
      await proxy.end()
      await expectUnavailable(client)
    })

    test.for(kinds)('%s: a refused connection in the function passes through', async ([, kind]) => {
      const { guard } = await kind.open(dialect, db.getUrl())
      const elsewhere = new pg.Client({ host: '127.0.0.1', port: await freePort() })
      await expect(guard.transaction(holder, () => elsewhere.connect())).rejects.toMatchObject({
        code: 'ECONNREFUSED',
      })
    })

    test('a stopped server is UNAVAILABLE with each client', async () => {
      const clients = new Map<string, Client>()
      for (const [name, kind] of kinds) {
        const client = await kind.open(dialect, db.getUrl(), options)
        await client.guard.transaction(holder, () => {})
        clients.set(name, client)
      }
      // A pool of `pg` emits an error for each idle connection that the server closes.
      for (const client of clients.values()) client.ignorePoolErrors()
      await db.whileStopped(async () => {
        for (const [name, client] of clients) {
          // The first call may still get an old connection from the pool.
          await expectUnavailable(client, name)
          await expectUnavailable(client, name)
        }
      })
    })

    // These two log in when they are created, before there is a guard.
    test.for(kinds.filter(([name]) => !/TypeORM|MikroORM/.test(name)))(
      '%s: a refused login passes through',
      async ([, kind]) => {
        const { guard } = await kind.open(dialect, db.getUrl({ user: 'stranger' }), options)
        const error = await guard.transaction(holder, () => {}).catch((thrown: unknown) => thrown)
        expect(error).toBeInstanceOf(Error)
        expect(error).not.toSatisfy(isHoldfastError)
      },
    )
  })

test.skipIf(DatabaseServer.isMissing(pgbouncer(0)))(
  'a PgBouncer whose server is down is UNAVAILABLE',
  async () => {
    const spec = pgbouncer(await freePort(), 'client_login_timeout=1')
    const { port } = closeAfterTest(await DatabaseServer.start(spec))
    const pool = closeAfterTest(new pg.Pool({ host: '127.0.0.1', port, user: 'test' }))
    const guard = postgresGuard(pool) as never
    // PgBouncer lets the first client wait, and refuses later ones with the error that it has cached.
    await expectUnavailable({ guard })
    await expectUnavailable({ guard })
  },
)

test('Prisma 7 on MariaDB keeps its error if maxWait ends before its pool gives up', async () => {
  const url = `mysql://test@127.0.0.1:${await freePort()}/app`
  const { guard } = await CLIENTS['Prisma 7']!.open('mysql', url, options)
  const transaction = guard.transaction(holder, () => {}, { maxWait: '1s' })
  await expect(transaction).rejects.toMatchObject({ code: 'P2028' })
})
