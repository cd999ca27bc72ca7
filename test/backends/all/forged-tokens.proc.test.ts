/** The token of a detached lease often comes from an HTTP request, so it is untrusted input. */

import { Redis } from 'ioredis'
import { MongoClient } from 'mongodb'
import { createConnection } from 'mysql2/promise'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { EtcdClient } from '../../../src/backends/etcd/grpc/client.ts'
import { getPrefixRange } from '../../../src/backends/etcd/queue/keys.ts'
import { createBackendForUrl } from '../../../src/connect/connect.ts'
import { decodeOwnerInfo } from '../../../src/core/request/owner-metadata.ts'
import { bindSecret, deriveOwnerToken } from '../../../src/core/request/owner-token.ts'
import type { StoredRecord } from '../../../src/jobs/records.ts'
import { connect } from '../../harness/connect.ts'
import { BACKEND_SERVERS, type BackendServer } from '../../harness/helpers/backend-servers.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { bindCommands } from '../../harness/helpers/commands.ts'
import { DAILY } from '../../harness/helpers/jobs.ts'

/** Returns the names of everything that a server stores. The file store has a log instead. */
const LIST_STORED: Readonly<Record<string, (url: string) => Promise<unknown>>> = {
  async redis(url) {
    const client = new Redis(url)
    return (await client.keys('*').finally(() => client.disconnect())).sort()
  },
  async etcd(url) {
    const client = closeAfterTest(new EtcdClient({ endpoints: [url.replace('etcd:', 'http:')] }))
    const { kvs } = await client.call('Range', getPrefixRange('holdfast/'))
    return kvs.map(({ key }) => key.toString())
  },
  async postgres(url) {
    const client = closeAfterTest(new pg.Client(url.replace('//', '//test@')))
    await client.connect()
    const sql = 'SELECT name FROM holdfast.names UNION SELECT owner_token FROM holdfast.tombstones'
    return (await client.query(`${sql} ORDER BY 1`)).rows
  },
  async mysql(url) {
    const connection = closeAfterTest(await createConnection(url))
    return (await connection.query('SELECT name, value FROM holdfast ORDER BY 1'))[0]
  },
  async mongodb(url) {
    return closeAfterTest(new MongoClient(url)).db().collection('holdfast').find().toArray()
  },
}

describe.each(BACKEND_SERVERS)('%s', (kind, start) => {
  let server: BackendServer
  beforeAll(async () => void (server = await start()))
  afterAll(() => server.end())

  test.runIf(kind in LIST_STORED)('a token that matches no request stores nothing', async () => {
    const locks = closeAfterTest(connect(server.url, { requestTimeoutMs: 20_000 }))
    await locks.acquire('taken', { detached: true, ttl: '10m' })
    const storedBefore = await LIST_STORED[kind]!(server.url)
    const token = `1.${'A'.repeat(22)}`
    for (const name of ['taken', 'unused']) {
      expect(await locks.release(name, token)).toBe(false)
      await expect(locks.renew(name, token, '1m')).rejects.toMatchObject({ code: 'LEASE_LOST' })
      await expect(locks.release(name, `${token}.t`)).rejects.toMatchObject({
        code: 'INVALID_ARGUMENT',
      })
    }
    expect(await LIST_STORED[kind]!(server.url)).toEqual(storedBefore)
  })

  test('a token with altered digits neither extends nor ends its lease', async () => {
    const locks = closeAfterTest(connect(server.url, { requestTimeoutMs: 20_000 }))
    const { token, fencingToken } = await locks.acquire('order', { detached: true, ttl: '10m' })
    for (const digits of [fencingToken + 1n, fencingToken - 1000n, 1n].filter(
      (each) => each > 0n && each !== fencingToken,
    )) {
      const altered = token.replace(/^\d+/, String(digits))
      await expect(locks.renew('order', altered, '1d')).rejects.toMatchObject({
        code: 'LEASE_LOST',
      })
      expect(await locks.release('order', altered)).toBe(false)
    }
    const { holders } = (await locks.admin.inspect('order'))!
    expect(holders[0]!.remainingMs).toBeLessThan(60 * 60_000)
    expect(await locks.release('order', token)).toBe(true)
  })

  test("a token that imitates a job's record does not repeat the job", async () => {
    const locks = closeAfterTest(connect(server.url, { requestTimeoutMs: 20_000 }))
    const job = locks.job('billing', DAILY, () => {})
    expect(await job.run()).toMatchObject({ status: 'ran' })
    const { inspect } = bindCommands(closeAfterTest(createBackendForUrl(server.url)))
    const tokens = (await inspect('job:billing'))!.holders.flatMap(({ fencingToken, metadata }) => {
      const { id } = (decodeOwnerInfo(metadata) as { jobRecord: StoredRecord }).jobRecord
      return [id, deriveOwnerToken('job:billing', id)].map(
        (secret) => `${fencingToken}.${bindSecret(secret, BigInt(fencingToken))}`,
      )
    })
    for (const token of tokens)
      for (const name of ['seat', 'billing', 'job:billing']) {
        expect(await locks.release(name, token)).toBe(false)
        await expect(locks.release(name, `${token}.t`)).rejects.toMatchObject({
          code: 'INVALID_ARGUMENT',
        })
      }
    expect(await job.run()).toMatchObject({ status: 'done' })
  })
})
