/** Locks next to other transactions: guarded ones, row and table locks, and isolation levels. */
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, onTestFinished, test } from 'vitest'
import { connectToFirstWritableServer } from '../../../src/backends/postgres/connection.ts'
import {
  PostgresBackend,
  createPostgresBackendForLocation,
} from '../../../src/backends/postgres/index.ts'
import { parsePostgresUrl } from '../../../src/backends/postgres/url.ts'
import { OPEN_TRANSACTION_RECHECK_MS } from '../../../src/contract.ts'
import { postgresCondition } from '../../../src/fencing/index.ts'
import type { Lease } from '../../../src/index.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { LockPoller } from '../../../src/ui/poller.ts'
import { CliProcess } from '../../cli/helpers/holdfast.ts'
import { DatabaseServer, SYNCED_POSTGRES } from '../../../harness/servers/database.ts'
import { closeAfterTest } from '../../helpers/cleanup.ts'
import { admin, locksAt, set, url, useServer } from './helpers.ts'

const isMissing = DatabaseServer.isMissing(SYNCED_POSTGRES)
useServer(SYNCED_POSTGRES)

describe.skipIf(isMissing)('postgres: guarded transactions', () => {
  test.each(['read committed', 'repeatable read', 'serializable'])(
    'a lease has ended while a guarded transaction is open (%s): nobody else holds before its commit, and no later one begins',
    async (isolation) => {
      const [locks, others] = [locksAt(), locksAt()]
      const lease = await locks.acquire('account', { ttl: '1s', maxHold: '1s' })
      // The transaction must outlive the lease.
      const condition = postgresCondition(lease, { idleTimeout: '5m' })
      const [client, late] = [await admin.connect(), await admin.connect()]
      onTestFinished(() => [client, late].forEach((each) => each.release()))
      for (const each of [client, late]) await each.query(`BEGIN ISOLATION LEVEL ${isolation}`)
      // This query fixes the snapshot of the transaction.
      await late.query('SELECT 1 FROM pg_class LIMIT 1')
      await lease.renew()
      await client.query(condition)
      const next = others.acquire('account')
      const states: string[] = []
      void next.then(() => states.push('held'))
      await expect.poll(() => lease.state).toBe('lost')
      await sleep(1000)
      states.push('committed')
      await client.query('COMMIT')
      await next
      expect(states).toEqual(['committed', 'held'])
      await expect(late.query(condition)).rejects.toMatchObject({
        code: expect.stringMatching(
          isolation === 'read committed' ? 'HF001' : 'HF001|40001',
        ) as string,
      })
      await late.query('ROLLBACK')
      await (await next).release()
    },
  )

  test('a lock was taken away from a frozen transaction: others are still kept out, and holdfast release says so', async () => {
    const lease = await locksAt().acquire('frozen')
    const client = await admin.connect()
    onTestFinished(() => client.release())
    await client.query('BEGIN')
    await client.query(postgresCondition(lease))
    const next = locksAt().acquire('frozen')
    const words = [
      'release',
      'frozen',
      '--url',
      url(),
      '--force',
      '--fencing-token',
      `${lease.fencingToken}`,
    ]
    for (let time = 1; time <= 2; time += 1)
      expect(await new CliProcess(words).ended).toMatchObject({
        code: 75,
        stdout: '',
        stderr: expect.stringContaining(
          'an open transaction of its holder blocks other clients',
        ) as string,
      })
    await client.query('COMMIT')
    expect((await next).fencingToken).toBeGreaterThan(lease.fencingToken)
  })

  test('nobody has asked for a lock that was taken away from a frozen transaction: whoever looks still sees its holder', async () => {
    const locks = locksAt()
    const lease = await locks.acquire('quiet')
    const client = await admin.connect()
    onTestFinished(() => client.release())
    await client.query('BEGIN')
    await client.query(postgresCondition(lease))
    await locks.forceRelease('quiet', lease.fencingToken)
    await sleep(4 * OPEN_TRANSACTION_RECHECK_MS)
    expect((await locks.inspect('quiet'))?.holders).toMatchObject([
      { fencingToken: lease.fencingToken },
    ])
    await client.query('COMMIT')
    expect(await locks.inspect('quiet')).toBeUndefined()
  })

  test('a program froze in a guarded transaction, and the dashboard names it as the one that keeps others waiting', async () => {
    const lease = await locksAt().acquire('asleep', { label: 'sleeper' })
    const client = await admin.connect()
    onTestFinished(() => client.release())
    await client.query('BEGIN')
    await client.query(postgresCondition(lease))
    await lease.release()
    const next = locksAt().acquire('asleep')
    let laterMs = 0
    const board = new LockPoller(locksAt(), url(), {
      ...realRuntime,
      wallMs: () => Date.now() + laterMs,
    })
    const stateOf = async (): Promise<unknown> => {
      const { rows, waiterCount } = await board.snapshot({ text: 'asleep' }, false)
      return [rows[0]?.state, waiterCount]
    }
    await expect.poll(stateOf, { timeout: 30_000 }).toEqual(['held', 1])
    laterMs = 70_000
    await expect.poll(stateOf, { timeout: 30_000 }).toEqual(['slow', 1])
    const { title, alerts } = await board.snapshot({}, false)
    expect(title).toMatch(/^asleep keeps .* waiting$/)
    expect(alerts[0]!.details).toContain('(sleeper) has held it for')
    await client.query('COMMIT')
    await next
  })

  test('a job froze in a guarded transaction: nobody does it until that has ended, and then the next call does', async () => {
    const [first, second] = [locksAt(), locksAt()]
    const client = await admin.connect()
    onTestFinished(() => client.release())
    const fencingToken = await new Promise<bigint>((begun) => {
      const work = async ({ lease }: { lease: Lease }): Promise<void> => {
        await client.query('BEGIN')
        await client.query(postgresCondition(lease))
        begun(lease.fencingToken)
        await new Promise(() => {})
      }
      void first
        .job('job', { every: '1h' }, work)
        .run()
        .catch(() => {})
    })
    await first.forceRelease('job', fencingToken)
    const again = second.job('job', { every: '1h' }, () => 'done').run
    expect(await again()).toMatchObject({ status: 'running' })
    await client.query('ROLLBACK')
    await expect.poll(again).toMatchObject({ status: 'ran', value: 'done' })
  })
})

describe.skipIf(isMissing)('postgres: concurrent transactions', () => {
  test('20 waiters do not hold up CREATE INDEX CONCURRENTLY', async () => {
    await admin.query('CREATE TABLE IF NOT EXISTS plenty AS SELECT generate_series(1, 1000) AS id')
    const all = Array.from({ length: 20 }, () => locksAt())
    const turns = all.map((locks) =>
      locks.run('migration', { wait: '5m' }, () =>
        admin.query('CREATE INDEX CONCURRENTLY ON plenty (id)'),
      ),
    )
    await expect(Promise.all(turns)).resolves.toHaveLength(20)
  })

  test('a row that somebody has locked holds up its own name only, and a lease counts from after that', async () => {
    const [locks, others] = [locksAt(), locksAt()]
    await locks.run('stuck', () => {})
    const client = await admin.connect()
    onTestFinished(() => client.release())
    await client.query("BEGIN; SELECT FROM holdfast.names WHERE name = 'lock:stuck' FOR UPDATE")
    const stuck = locks.acquire('stuck', { ttl: '5s', wait: '1m' })
    // This takes longer than the lease lasts.
    for (let turn = 0; turn < 20; turn += 1) await locks.run('free', () => sleep(300))
    await client.query('COMMIT')
    await stuck
    expect(await others.tryAcquire('stuck')).toBeUndefined()
  })

  test('leases are released while they are renewed', async () => {
    const locks = locksAt()
    for (let round = 0; round < 20; round += 1) {
      const leases = await Promise.all(
        Array.from({ length: 12 }, (_, index) => locks.acquire(`many:${index}`)),
      )
      const renewed = Promise.allSettled(leases.map((lease) => lease.renew()))
      expect(new Set(await Promise.all(leases.map((lease) => lease.release())))).toEqual(
        new Set(['released']),
      )
      await renewed
    }
  })

  test('a client leaves at most two statements waiting for a table lock', async () => {
    await locksAt().run('first', () => {})
    const client = await admin.connect()
    onTestFinished(() => client.query('ROLLBACK').then(() => client.release()))
    await client.query('BEGIN; LOCK holdfast.names')
    const backend = closeAfterTest(createPostgresBackendForLocation(parsePostgresUrl(url())))
    // Unlike a command, a listing has no lock timeout.
    const list = (): Promise<unknown> =>
      backend
        .list([''])
        .next()
        .catch((error: Error) => error.message)
    const countBlocked = async (): Promise<unknown> =>
      (await admin.query("SELECT FROM pg_stat_activity WHERE wait_event = 'relation'")).rowCount
    for (const count of [1, 2]) {
      const listing = list()
      await expect.poll(countBlocked).toBe(count)
      backend.resetConnections(0)
      await listing
    }
    expect(await list()).toMatch('still waiting on the server (relation)')
  })

  test('a command for a free name overtakes the retries of blocked rows', async () => {
    const names = Array.from({ length: 10 }, (_, index) => `blocked ${index}`)
    const locks = locksAt()
    await Promise.all(names.map((name) => locks.run(name, () => {})))
    const client = await admin.connect()
    onTestFinished(() => client.query('ROLLBACK').then(() => client.release()))
    await client.query("BEGIN; SELECT FROM holdfast.names WHERE name ^@ 'lock:blocked' FOR UPDATE")
    let statementCount = 0
    const backend = closeAfterTest(
      new PostgresBackend(async (...args) => {
        const connection = await connectToFirstWritableServer(parsePostgresUrl(url()), ...args)
        const query: typeof connection.query = (...statement) => {
          statementCount += 1
          return connection.query(...statement)
        }
        return { ...connection, query }
      }),
    )
    const forceRelease = (name: string) =>
      ({ op: 'forceRelease', name: `lock:${name}`, fencingToken: 1 }) as const
    void Promise.allSettled(backend.execute(names.map(forceRelease)))
    await expect.poll(() => statementCount).toBeGreaterThan(1)
    const countBefore = statementCount
    await backend.execute([forceRelease('free')])[0]
    expect(statementCount - countBefore).toBeLessThanOrEqual(2)
  })

  test.each(['repeatable read', 'serializable'])(
    '%s by default only costs tries',
    async (isolation) => {
      await set('default_transaction_isolation', isolation)
      const all = Array.from({ length: 8 }, () => locksAt())
      let [inside, most] = [0, 0]
      const work = async (): Promise<void> => {
        inside += 1
        most = Math.max(most, inside)
        await sleep(1)
        inside -= 1
      }
      await Promise.all(
        all.flatMap((locks) => Array.from({ length: 10 }, () => locks.run('hot', work))),
      )
      expect(most).toBe(1)
    },
  )
})
