/** Installation and repair of the schema, and the permissions that a role needs. */
import pg from 'pg'
import { describe, expect, onTestFinished, test } from 'vitest'
import {
  DatabaseServer,
  SYNCED_POSTGRES,
  pgpool,
  postgresStandby,
} from '../../../harness/servers/database.ts'
import { closeAfterTest } from '../../helpers/cleanup.ts'
import { address, admin, locksAt, server, url, useServer } from './helpers.ts'

const isMissing = DatabaseServer.isMissing(SYNCED_POSTGRES)
useServer(SYNCED_POSTGRES)

describe.skipIf(isMissing)('postgres: schema', () => {
  test('twenty processes use a new database at the same time', async () => {
    await admin.query('DROP SCHEMA IF EXISTS holdfast CASCADE')
    const all = Array.from({ length: 20 }, () => locksAt())
    const fencingTokens = await Promise.all(
      all.map((locks) => locks.run('a', { wait: '1m' }, ({ fencingToken }) => fencingToken)),
    )
    expect(new Set(fencingTokens).size).toBe(20)
  })

  test('functions that another version has not made are added, and nobody loses a lock', async () => {
    const lease = await locksAt().acquire('a')
    await admin.query('ALTER FUNCTION holdfast.execute_1 RENAME TO execute_0')
    onTestFinished(async () => void (await admin.query('DROP FUNCTION holdfast.execute_0')))
    expect(await locksAt().tryAcquire('a')).toBeUndefined()
    await lease.renew()
  })

  // MikroORM sends the first list: a DROP for each table that it does not know. The functions stay behind.
  test.each([
    [
      'each table',
      ['TABLE holdfast.requests', 'TABLE holdfast.tombstones', 'TABLE holdfast.names'],
    ],
    ['one table', ['TABLE holdfast.requests']],
    ['the table of all names', ['TABLE holdfast.names']],
    ['the schema', ['SCHEMA holdfast']],
  ])(
    'a migration tool drops %s: the next call makes it again, and a holder loses its lock',
    async (_, things) => {
      const [locks, others] = [locksAt(), locksAt()]
      const lease = await locks.acquire('dropped')
      for (const thing of things) await admin.query(`DROP ${thing} CASCADE`)
      await expect(lease.renew()).rejects.toMatchObject({ code: 'LEASE_LOST', reason: 'not-found' })
      expect(
        await others.run('dropped', { wait: 0 }, ({ fencingToken }) => fencingToken),
      ).toBeGreaterThan(lease.fencingToken)
    },
  )

  test('a migration tool drops a function: the next call makes it again, and a holder keeps its lock', async () => {
    const [locks, others] = [locksAt(), locksAt()]
    const lease = await locks.acquire('dropped')
    await admin.query('DROP FUNCTION holdfast.find_request_1 CASCADE')
    await lease.renew()
    expect(await others.tryAcquire('dropped')).toBeUndefined()
    await lease.release()
    expect(await others.run('dropped', () => 'ran')).toBe('ran')
  })

  test('Pgpool does not send locks to a standby, not even the first ones of a database', async ({
    skip,
  }) => {
    const kinds = [postgresStandby(server.port), pgpool(server.port, 0)]
    if (kinds.some((kind) => DatabaseServer.isMissing(kind))) return skip()
    const standby = closeAfterTest(await DatabaseServer.start(postgresStandby(server.port)))
    const proxy = closeAfterTest(await DatabaseServer.start(pgpool(server.port, standby.port)))
    await admin.query('DROP SCHEMA IF EXISTS holdfast CASCADE')
    const [one, other] = [locksAt(address(proxy.port)), locksAt(address(proxy.port))]
    const lease = await one.acquire('pgpool')
    expect(await other.tryAcquire('pgpool')).toBeUndefined()
    await lease.release()
    expect(await other.run('pgpool', () => 'ran')).toBe('ran')
  })

  test('the row of a version that is too far away is refused, with both formats, and its neighbours are not', async () => {
    const locks = locksAt()
    await locks.run('far', () => {})
    await admin.query("UPDATE holdfast.names SET format = 3 WHERE name = 'lock:far'")
    onTestFinished(
      async () => void (await admin.query("DELETE FROM holdfast.names WHERE name = 'lock:far'")),
    )
    const [far, near] = await Promise.allSettled([
      locks.tryAcquire('far'),
      locks.tryAcquire('near'),
    ])
    expect(far).toMatchObject({
      reason: {
        code: 'INCOMPATIBLE_VERSION',
        message: expect.stringMatching(/format 3, .* format 1\./) as string,
      },
    })
    expect(near.status).toBe('fulfilled')
  })

  test('a database in another encoding than UTF8 is an error of diagnose', async () => {
    await admin.query("CREATE DATABASE old ENCODING 'SQL_ASCII' TEMPLATE template0")
    const findings = await locksAt(url().replace('/postgres', '/old')).diagnose()
    expect(findings).toContainEqual(
      expect.objectContaining({ severity: 'error', check: 'encoding' }),
    )
  })
})

describe.skipIf(isMissing)('postgres: permissions', () => {
  test('a role with the least rights locks, and reads no owner token', async () => {
    await locksAt().run('a', () => {})
    await admin.query(
      `CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA holdfast TO app; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA holdfast TO app`,
    )
    const own = url().replace('test@', 'app@')
    // A function that PostgreSQL finds in this schema would run with the rights of the owner.
    await admin.query(`CREATE SCHEMA evil; GRANT ALL ON SCHEMA evil TO app; ALTER ROLE app SET search_path = evil, pg_catalog;
      CREATE FUNCTION evil.random() RETURNS double precision LANGUAGE plpgsql AS $$ BEGIN RAISE 'called'; END $$;
      GRANT EXECUTE ON FUNCTION evil.random TO app`)
    const locks = locksAt(own)
    const lease = await locks.acquire('a')
    expect(await locksAt(own).tryAcquire('a')).toBeUndefined()
    const app = new pg.Client({ connectionString: own })
    await app.connect()
    onTestFinished(() => app.end())
    await expect(app.query('SELECT * FROM holdfast.names')).rejects.toMatchObject({ code: '42501' })
    expect(await lease.release()).toBe('released')
  })

  test('a user without rights is told so at once', async () => {
    await admin.query('CREATE ROLE stranger LOGIN')
    await expect(
      locksAt(url().replace('test@', 'stranger@')).acquire('a', { wait: '1m' }),
    ).rejects.toMatchObject({
      message: expect.stringContaining('permission denied') as string,
    })
  })
})
