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
import { toLockRows } from '../../../src/ui/rows.ts'
import { CliProcess } from '../../cli/helpers/holdfast.ts'
import { DatabaseServer, SYNCED_POSTGRES } from '../../../harness/servers/database.ts'
import { closeAfterTest } from '../../helpers/cleanup.ts'
import { admin, connectLocks, setRoleParameter, serverUrl, useServer } from './helpers.ts'
import { DAILY } from '../../helpers/jobs.ts'

const isMissing = DatabaseServer.isMissing(SYNCED_POSTGRES)
useServer(SYNCED_POSTGRES)

describe.skipIf(isMissing)('postgres: guarded transactions', () => {
  test.each(['read committed', 'repeatable read', 'serializable'])(
    'a lease expires in a guarded transaction (%s): the next grant waits for the commit, and a later guard fails',
    async (isolation) => {
      const [locks, otherLocks] = [connectLocks(), connectLocks()]
      const lease = await locks.acquire('account', { ttl: '1s', maxHold: '1s' })
      // The transaction must outlive the lease.
      const condition = postgresCondition(lease, { idleTimeout: '5m' })
      const [client, lateClient] = [await admin.connect(), await admin.connect()]
      onTestFinished(() => [client, lateClient].forEach((session) => session.release()))
      for (const session of [client, lateClient])
        await session.query(`BEGIN ISOLATION LEVEL ${isolation}`)
      // This query fixes the snapshot of the transaction.
      await lateClient.query('SELECT 1 FROM pg_class LIMIT 1')
      await lease.renew()
      await client.query(condition)
      const next = otherLocks.acquire('account')
      const states: string[] = []
      void next.then(() => states.push('held'))
      await expect.poll(() => lease.state).toBe('lost')
      await sleep(1000)
      states.push('committed')
      await client.query('COMMIT')
      await next
      expect(states).toEqual(['committed', 'held'])
      await expect(lateClient.query(condition)).rejects.toMatchObject({
        code: expect.stringMatching(
          isolation === 'read committed' ? 'HF001' : 'HF001|40001',
        ) as string,
      })
      await lateClient.query('ROLLBACK')
      await (await next).release()
    },
  )

  test('an open guarded transaction blocks others after a force release, and holdfast release says so', async () => {
    const lease = await connectLocks().acquire('frozen')
    const client = await admin.connect()
    onTestFinished(() => client.release())
    await client.query('BEGIN')
    await client.query(postgresCondition(lease))
    const next = connectLocks().acquire('frozen')
    const args = [
      'release',
      'frozen',
      '--url',
      serverUrl(),
      '--force',
      '--fencing-token',
      `${lease.fencingToken}`,
    ]
    for (let attempt = 1; attempt <= 2; attempt += 1)
      expect(await new CliProcess(args).ended).toMatchObject({
        code: 75,
        stdout: '',
        stderr: expect.stringContaining(
          'an open transaction of its holder blocks other clients',
        ) as string,
      })
    // The advice ends the connection.
    client.on('error', () => {})
    const { rows } = await client.query<{ pid: number }>('SELECT pg_backend_pid() AS pid')
    await admin.query('SELECT pg_terminate_backend($1)', [rows[0]!.pid])
    expect((await next).fencingToken).toBeGreaterThan(lease.fencingToken)
  })

  test('inspect still shows a force-released holder whose guarded transaction is open', async () => {
    const locks = connectLocks()
    const lease = await locks.acquire('quiet')
    const client = await admin.connect()
    onTestFinished(() => client.release())
    await client.query('BEGIN')
    await client.query(postgresCondition(lease))
    await locks.admin.forceRelease('quiet', lease.fencingToken)
    await sleep(4 * OPEN_TRANSACTION_RECHECK_MS)
    expect((await locks.admin.inspect('quiet'))?.holders).toMatchObject([
      { fencingToken: lease.fencingToken },
    ])
    await client.query('COMMIT')
    expect(await locks.admin.inspect('quiet')).toBeUndefined()
  })

  test('the dashboard names a holder that is paused in a guarded transaction as the blocker', async () => {
    const lease = await connectLocks().acquire('asleep', { label: 'sleeper' })
    const client = await admin.connect()
    onTestFinished(() => client.release())
    await client.query('BEGIN')
    await client.query(postgresCondition(lease))
    await lease.release()
    const next = connectLocks().acquire('asleep')
    const observer = connectLocks()
    await expect.poll(() => observer.admin.inspect('asleep')).toMatchObject({ waiterCount: 1 })
    const lock = (await observer.admin.inspect('asleep'))!
    const target = { prefix: '', url: undefined }
    const holders = [{ label: 'sleeper' }]
    expect(toLockRows([lock], target)).toMatchObject([{ status: 'ending', holders }])
    const waiters = lock.waiters.map((waiter) => ({ ...waiter, ageMs: 70_000 }))
    expect(toLockRows([{ ...lock, waiters }], target)).toMatchObject([
      { status: 'long-wait', holders },
    ])
    await client.query('COMMIT')
    await next
  })

  test('a job that is paused in a guarded transaction runs again only after the transaction ends', async () => {
    const [first, second] = [connectLocks(), connectLocks()]
    const client = await admin.connect()
    onTestFinished(() => client.release())
    const fencingToken = await new Promise<bigint>((resolve) => {
      const work = async ({ lease }: { lease: Lease }): Promise<void> => {
        await client.query('BEGIN')
        await client.query(postgresCondition(lease))
        resolve(lease.fencingToken)
        await new Promise(() => {})
      }
      void first
        .job('job', DAILY, work)
        .run()
        .catch(() => {})
    })
    await first.admin.forceRelease('job', fencingToken)
    const runAgain = second.job('job', DAILY, () => 'done').run
    expect(await runAgain()).toMatchObject({ status: 'running' })
    await client.query('ROLLBACK')
    await expect.poll(() => runAgain()).toMatchObject({ status: 'ran', value: 'done' })
  })
})

describe.skipIf(isMissing)('postgres: concurrent transactions', () => {
  test('20 waiters do not block CREATE INDEX CONCURRENTLY', async () => {
    await admin.query('CREATE TABLE IF NOT EXISTS plenty AS SELECT generate_series(1, 1000) AS id')
    const clients = Array.from({ length: 20 }, () => connectLocks())
    const runs = clients.map((locks) =>
      locks.run('migration', { wait: '5m' }, () =>
        admin.query('CREATE INDEX CONCURRENTLY ON plenty (id)'),
      ),
    )
    await expect(Promise.all(runs)).resolves.toHaveLength(20)
  })

  test('a row lock blocks only its own name, and the lease starts after the wait', async () => {
    const [locks, otherLocks] = [connectLocks(), connectLocks()]
    await locks.run('stuck', () => {})
    const client = await admin.connect()
    onTestFinished(() => client.release())
    await client.query("BEGIN; SELECT FROM holdfast.names WHERE name = 'lock:stuck' FOR UPDATE")
    const blockedAcquire = locks.acquire('stuck', { ttl: '5s', wait: '1m' })
    // This takes longer than the lease lasts.
    for (let round = 0; round < 20; round += 1) await locks.run('free', () => sleep(300))
    await client.query('COMMIT')
    await blockedAcquire
    expect(await otherLocks.tryAcquire('stuck')).toBeUndefined()
  })

  test('leases are released while they are renewed', async () => {
    const locks = connectLocks()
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
    await connectLocks().run('first', () => {})
    const client = await admin.connect()
    onTestFinished(() => client.query('ROLLBACK').then(() => client.release()))
    await client.query('BEGIN; LOCK holdfast.names')
    const backend = closeAfterTest(createPostgresBackendForLocation(parsePostgresUrl(serverUrl())))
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
      backend.resetConnections()
      await listing
    }
    expect(await list()).toMatch('still waiting on the server (relation)')
  })

  test('a command for a free name overtakes the retries of blocked rows', async () => {
    const names = Array.from({ length: 10 }, (_, index) => `blocked ${index}`)
    const locks = connectLocks()
    await Promise.all(names.map((name) => locks.run(name, () => {})))
    const client = await admin.connect()
    onTestFinished(() => client.query('ROLLBACK').then(() => client.release()))
    await client.query("BEGIN; SELECT FROM holdfast.names WHERE name ^@ 'lock:blocked' FOR UPDATE")
    let statementCount = 0
    const backend = closeAfterTest(
      new PostgresBackend(async (...args) => {
        const connection = await connectToFirstWritableServer(
          parsePostgresUrl(serverUrl()),
          ...args,
        )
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
    'a default isolation level of %s only causes retries',
    async (isolation) => {
      await setRoleParameter('default_transaction_isolation', isolation)
      const clients = Array.from({ length: 8 }, () => connectLocks())
      let [holderCount, maxHolderCount] = [0, 0]
      const work = async (): Promise<void> => {
        holderCount += 1
        maxHolderCount = Math.max(maxHolderCount, holderCount)
        await sleep(1)
        holderCount -= 1
      }
      await Promise.all(
        clients.flatMap((locks) => Array.from({ length: 10 }, () => locks.run('hot', work))),
      )
      expect(maxHolderCount).toBe(1)
    },
  )
})
