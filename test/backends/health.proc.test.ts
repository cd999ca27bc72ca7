/** `checkHealth` on every backend, with a server that replies, hangs and refuses connections. */
import { Redis } from 'ioredis'
import { MongoClient } from 'mongodb'
import { createConnection } from 'mysql2/promise'
import pg from 'pg'
import { expect, test } from 'vitest'
import type { Locks } from '../../src/index.ts'
import { connect } from '../../src/index.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { BACKEND_SERVERS } from '../cli/helpers/servers.ts'
import { closeAfterTest } from '../helpers/cleanup.ts'

const UNAVAILABLE = { ok: false, error: { code: 'UNAVAILABLE' } }

async function expectHealthy(locks: Locks): Promise<void> {
  await expect
    .poll(() => locks.checkHealth({ timeout: '20s' }), { timeout: 30_000 })
    .toEqual({ ok: true, latencyMs: expect.any(Number) })
}

/** Counts the keys, collections or rows that holdfast has stored. */
const STORED_ITEM_COUNTERS: Readonly<Record<string, (url: URL) => Promise<unknown>>> = {
  async redis(url) {
    const admin = new Redis(url.href)
    return admin.dbsize().finally(() => admin.disconnect())
  },
  async etcd({ host }) {
    const body = JSON.stringify({ key: btoa('a') })
    const response = await fetch(`http://${host}/v3/kv/range`, { method: 'POST', body })
    const { header } = (await response.json()) as { header: { revision: string } }
    // A new cluster is at revision 1, and each write adds one.
    return Number(header.revision) - 1
  },
  async postgres({ port }) {
    const admin = closeAfterTest(new pg.Client(`postgres://test@127.0.0.1:${port}/postgres`))
    await admin.connect()
    return (await admin.query('SELECT 1 FROM holdfast.names')).rowCount
  },
  async mysql(url) {
    const [rows] = await closeAfterTest(await createConnection(url.href)).query(
      'SELECT 1 FROM holdfast',
    )
    return (rows as unknown[]).length
  },
  mongodb: async (url) =>
    (await closeAfterTest(new MongoClient(url.href)).db().collections()).length,
}

test.for(BACKEND_SERVERS)('%s', async ([kind, start]) => {
  const server = closeAfterTest(await start())
  if (kind === 'file') return expectHealthy(closeAfterTest(connect(server.url)))
  const url = new URL(server.url)
  const proxy = closeAfterTest(await TcpProxy.start(Number(url.port)))
  url.port = String(proxy.port)
  // The driver would otherwise discover the server's own port.
  if (kind === 'mongodb') url.searchParams.set('directConnection', 'true')
  const [connected, unconnected] = [
    closeAfterTest(connect(url.href)),
    closeAfterTest(connect(url.href)),
  ]
  await expectHealthy(connected)
  expect(await STORED_ITEM_COUNTERS[kind]!(new URL(server.url))).toBe(0)

  proxy.blackhole()
  const checks = [connected, unconnected].flatMap((locks) =>
    Array.from({ length: 100 }, () => locks.checkHealth({ timeout: 200 })),
  )
  const message = `the server (${kind}) did not respond within 200 ms`
  for (const health of await Promise.all(checks))
    expect(health).toMatchObject({ ok: false, error: { code: 'UNAVAILABLE', message } })

  proxy.heal()
  await Promise.all([expectHealthy(connected), expectHealthy(unconnected)])

  await proxy.end()
  for (const locks of [connected, closeAfterTest(connect(url.href))])
    expect(await locks.checkHealth({ timeout: 300 })).toMatchObject(UNAVAILABLE)
})
