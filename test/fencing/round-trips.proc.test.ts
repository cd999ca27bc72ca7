/** How many sequential round trips a guarded transaction takes, with each client. */

import { afterAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import { connect, type MultiLease } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { RoundTripMeter } from '../harness/proxies/round-trip-meter.ts'
import { CLIENTS, type Dialect, type Execute, removePrismaClients } from './helpers/clients.ts'
import { TestDatabase } from './helpers/database.ts'

/** For one UPDATE, which takes three round trips in a transaction without a guard. */
const ROUND_TRIPS: Record<Dialect, Record<string, number>> = {
  postgres: {
    pg: 4,
    Drizzle: 4,
    'Drizzle on postgres.js': 6,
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
      const meter = await RoundTripMeter.start(db.getUrl())
      onTestFinished(() => meter.end())
      const measure = async (work: () => Promise<unknown>): Promise<number> => {
        const before = meter.roundTrips
        await work()
        return meter.roundTrips - before
      }
      const { guard } = await CLIENTS[clientName]!.open(dialect, meter.url, {
        isTextProtocol: true,
      })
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
