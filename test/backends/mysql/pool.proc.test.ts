/** The connections to MySQL while the server blocks statements, or is slow to accept new ones. */

import { connect as connectTo } from 'node:net'
import { type Connection, createConnection } from 'mysql2/promise'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { createMysqlBackend } from '../../../src/backends/mysql/index.ts'
import { parseMysqlUrl } from '../../../src/backends/mysql/url.ts'
import type { Backend } from '../../../src/contract.ts'
import { MAX_BATCH_SIZE } from '../../../src/store/batch.ts'
import { connect } from '../../harness/connect.ts'
import { acquireEach } from '../../harness/helpers/acquire-each.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { countStatements, readStatus } from '../../harness/helpers/mysql-status.ts'
import { resetIfDead } from '../../harness/helpers/reset-if-dead.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { DatabaseServer, MARIADB } from '../../harness/servers/database.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'

const isMissing = DatabaseServer.isMissing(MARIADB)
let server: DatabaseServer
let url: string
let admin: Connection

beforeAll(async () => {
  if (isMissing) return
  ;({ server, url } = await startMariadb({
    ...MARIADB,
    args: (...serverArgs) => [...MARIADB.args(...serverArgs), '--server-id=1', '--log-bin=binlog'],
  }))
  admin = await createConnection(url)
})
afterAll(async () => {
  await admin?.end()
  await server?.end()
})

async function openBackend(): Promise<Backend> {
  const backend = closeAfterTest(createMysqlBackend(parseMysqlUrl(url), 60_000))
  await backend.execute([{ op: 'inspect', name: 'warm-up' }])[0]
  return backend
}

const countRunningStatements = (): Promise<number> => countStatements(admin)

describe.skipIf(isMissing)('mysql', () => {
  test('a release that a failover has undone is sent again after the reconnect', async () => {
    const proxy = closeAfterTest(await TcpProxy.start(server.port))
    const locks = closeAfterTest(connect(url.replace(String(server.port), String(proxy.port))))
    const lease = await locks.acquire('replayed', { ttl: '1h' })
    await admin.query('CREATE TEMPORARY TABLE replica AS SELECT * FROM holdfast')
    expect(await lease.release()).toBe('released')
    await admin.query('REPLACE INTO holdfast SELECT * FROM replica')
    const otherLocks = closeAfterTest(connect(url))
    expect(await otherLocks.tryAcquire('replayed')).toBeUndefined()
    proxy.redirect(server.port)
    await otherLocks.run('replayed', { wait: '20s' }, () => {})
  })

  test('a pool that was abandoned during a backup opens no connections for its queue', async () => {
    const backend = await openBackend()
    await admin.query('FLUSH TABLES WITH READ LOCK')
    onTestFinished(async () => void (await admin.query('UNLOCK TABLES')))
    const results = Promise.allSettled(acquireEach(backend, 'backup', 40 * MAX_BATCH_SIZE))
    await expect.poll(countRunningStatements).toBe(4)
    const connectionsBefore = await readStatus(admin, 'Connections')
    expect(resetIfDead(backend, 0)).toBe(true)
    expect((await results).filter(({ status }) => status === 'fulfilled')).toEqual([])
    await admin.query('UNLOCK TABLES')
    await expect.poll(countRunningStatements).toBe(0)
    // The one new connection is the set-up that has won the race.
    expect(await readStatus(admin, 'Connections')).toBe(connectionsBefore + 1)
  })

  test.skipIf(process.env['MYSQLD'])(
    'threads that wait for a semi-synchronous replica do not pile up',
    async () => {
      const backend = await openBackend()
      const resume = async (): Promise<void> =>
        void (await admin.query('SET GLOBAL rpl_semi_sync_master_enabled = 0'))
      await admin.query('SET GLOBAL rpl_semi_sync_master_timeout = 3600000')
      await admin.query('SET GLOBAL rpl_semi_sync_master_enabled = 1')
      onTestFinished(resume)
      for (const expectedCount of [4, 8]) {
        const results = Promise.allSettled(
          acquireEach(backend, `stalled-${expectedCount}`, 4 * MAX_BATCH_SIZE),
        )
        // A statement in any other state, such as a read, may still finish after the reset.
        await expect.poll(() => countStatements(admin, '%semi-sync%')).toBe(expectedCount)
        const checksBefore = await readStatus(admin, 'Com_select')
        backend.resetConnections!(false)
        if (expectedCount === 8) {
          // The new pool waits for the threads of the silent one too, so only a reset ends the race.
          await expect.poll(() => readStatus(admin, 'Com_select')).toBeGreaterThan(checksBefore + 2)
          backend.resetConnections!(false)
        }
        await results
      }
      const selectsBefore = await readStatus(admin, 'Com_select')
      const refused = Promise.all(acquireEach(backend, 'refused', 4))
      // Wait for several checks, so that the client has read the result of the first.
      await expect.poll(() => readStatus(admin, 'Com_select')).toBeGreaterThan(selectsBefore + 4)
      backend.resetConnections!(false)
      await expect(refused).rejects.toThrow('still running on the server')
      await resume()
      await expect.poll(countRunningStatements).toBe(0)
      expect(await acquireEach(backend, 'resumed', 1)[0]).toMatchObject({ status: 'held' })
    },
  )

  test('a connection that is slow to open delays no statement while another is open', async () => {
    const silent = closeAfterTest(await TcpProxy.start(server.port))
    silent.blackhole()
    const ports = [server.port]
    const stream = (): unknown => connectTo(ports.pop() ?? silent.port, '127.0.0.1')
    const backend = closeAfterTest(createMysqlBackend({ ...parseMysqlUrl(url), stream }))
    expect(await Promise.all(acquireEach(backend, 'slow-setup', 20))).toHaveLength(20)
  })

  test('one statement polls many lock names', async () => {
    const [holder, waiter] = [await openBackend(), await openBackend()]
    const grants = await Promise.all(acquireEach(holder, 'pölled', 200))
    await Promise.all(acquireEach(waiter, 'pölled', 200, { blocking: true }))
    let largestPoll = 0
    const woken: unknown[] = []
    waiter.subscribe(
      (event) => woken.push(event),
      async (task) => {
        const result = await task()
        if (result instanceof Map) largestPoll = Math.max(largestPoll, result.size)
        return result
      },
    )
    await expect.poll(() => largestPoll).toBeGreaterThan(10)
    const { fencingToken } = grants[7] as { readonly fencingToken: number }
    await holder.execute([{ op: 'forceRelease', name: 'pölled-7', fencingToken }])[0]
    await expect.poll(() => woken).toMatchObject([{ type: 'request-changed', name: 'pölled-7' }])
  })
})
