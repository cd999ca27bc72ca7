/** How many sequential round trips a guarded transaction takes, with each client. */
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { connect as connectSocket, createServer } from 'node:net'
import { afterAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import type { MultiLease } from '../../src/index.ts'
import { connect } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import type { Dialect, Execute } from './helpers/clients.ts'
import { CLIENTS, removePrismaClients } from './helpers/clients.ts'
import { TestDatabase } from './helpers/database.ts'

/** For one UPDATE, which takes three round trips in a transaction without a guard. */
const ROUND_TRIPS: Record<Dialect, Record<string, number>> = {
  postgres: {
    pg: 4,
    Drizzle: 4,
    'Drizzle on postgres.js': 4,
    Kysely: 6,
    'Prisma 7': 6,
    'postgres.js': 6,
    // One is Prisma's own, which sets `DateStyle` on each checkout.
    'Prisma 8': 8,
    Knex: 7,
    TypeORM: 7,
    MikroORM: 7,
  },
  mysql: { mysql2: 7, Drizzle: 7, Kysely: 9, 'Prisma 7': 9, Knex: 11, TypeORM: 11, MikroORM: 11 },
}

/** Gives pipelined requests the time to arrive before the reply to the first one. */
const REPLY_DELAY_MS = 5

/** A proxy that counts each request that follows a reply. */
async function startMeter(targetPort: number) {
  let count = 0
  let hasReplied = true
  const listener = createServer((client) => {
    const server = connectSocket(targetPort, '127.0.0.1')
    const end = (): void => void [client.destroy(), server.destroy()]
    for (const socket of [client, server]) socket.on('error', end).on('close', end).setNoDelay()
    client.on('data', (bytes) => {
      if (hasReplied) count += 1
      hasReplied = false
      server.write(bytes)
    })
    server.on('data', (bytes) => {
      // The immediate follows a poll for I/O, even if the process was paused during the delay.
      const reply = (): void => void (hasReplied = client.write(bytes) || true)
      setTimeout(() => setImmediate(reply), REPLY_DELAY_MS)
    })
  })
  await once(listener.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => void listener.close())
  return {
    port: (listener.address() as AddressInfo).port,
    async measure(work: () => Promise<unknown>): Promise<number> {
      const before = count
      await work()
      return count - before
    },
  }
}

let lockCount = 0

function acquireNames(count: number): Promise<MultiLease> {
  const locks = closeAfterTest(connect('memory:', { ttl: '5m', prefix: `${(lockCount += 1)}:` }))
  return locks.acquire(Array.from({ length: count }, (_, index) => `é'\\",{${index}}`))
}

const update = (execute: Execute) => execute('UPDATE account SET balance = 0 WHERE id = 1')

afterAll(removePrismaClients)

for (const dialect of ['postgres', 'mysql'] as const)
  describe.skipIf(TestDatabase.isMissing(dialect))(`on ${dialect}`, () => {
    const db = new TestDatabase(dialect)
    const isPostgres = dialect === 'postgres'
    const poolName = isPostgres ? 'pg' : 'mysql2'
    /** Unlike MariaDB, MySQL has no `RETURNING`, and needs a SELECT after each upsert. */
    const selectCount = !isPostgres && process.env['MYSQLD'] ? 1 : 0

    async function open(clientName: string) {
      const { port, measure } = await startMeter(db.port)
      const url = db.getUrl({ port })
      const { guard } = await CLIENTS[clientName]!.open(dialect, url, { isTextProtocol: true })
      // Connects, and lets the guard look up the engine of its table.
      await guard.transaction(await acquireNames(1), update)
      return { guard, measure }
    }

    test.for(Object.keys(CLIENTS).filter((name) => CLIENTS[name]!.dialects.includes(dialect)))(
      '%s takes as many round trips for 20 or 200 names as for one',
      async (clientName) => {
        const { guard, measure } = await open(clientName)
        const counts: number[] = []
        for (const nameCount of [1, 20, 200]) {
          const lease = await acquireNames(nameCount)
          counts.push(await measure(() => guard.transaction(lease, update)))
        }
        expect(counts).toEqual(Array(3).fill(ROUND_TRIPS[dialect][clientName]! + selectCount))
      },
    )

    test('an isolation level costs a round trip only on MySQL', async () => {
      const { guard, measure } = await open(poolName)
      const lease = await acquireNames(2)
      const options = { isolationLevel: 'serializable' } as const
      expect(await measure(() => guard.transaction(lease, update, options))).toBe(
        isPostgres ? 4 : 8 + selectCount,
      )
    })

    test('of 2,000 names, all are checked, and the error names the first stale one', async () => {
      const { guard, measure } = await open(poolName)
      const lease = await acquireNames(2000)
      expect(await measure(() => guard.transaction(lease, update))).toBe(
        isPostgres ? 4 : 8 + 2 * selectCount,
      )
      const fn = vi.fn<() => void>()
      for (const place of [1999, 1000, 999, 337, 0]) {
        const name = lease.names.toSorted()[place]!
        const latestToken = lease.fencingTokens.get(name)! + 1n
        await guard.transaction({ prefix: lease.prefix, name, fencingToken: latestToken }, update)
        const stale = { code: 'STALE_FENCING_TOKEN', lockName: name, latestToken }
        const count = await measure(() =>
          expect(guard.transaction(lease, fn)).rejects.toMatchObject(stale),
        )
        expect(count).toBeLessThan(30 * (1 + selectCount))
      }
      expect(fn).not.toHaveBeenCalled()
    })
  })
