/**
 * examples/dynamodb-store.ts on the emulator dynalite, with the built package.
 *
 * With `HOLDFAST_DYNAMODB_TABLE`, it runs on that table of AWS instead, with the SDK's usual region
 * and credentials. Every lock name is unique, and the table's TTL deletes the items.
 */

import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { devNull } from 'node:os'
import { setTimeout as sleep } from 'node:timers/promises'
import {
  CreateTableCommand,
  DynamoDBClient,
  type DynamoDBClientConfig,
  GetItemCommand,
} from '@aws-sdk/client-dynamodb'
import { connect, createBackend, type Locks, type Store, type WriteRequest } from 'holdfast/store'
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import { createDynamoStore } from '../../../examples/dynamodb-store.ts'
import { readSnippet } from '../../../tools/docs/pages.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import {
  createRealTimeFixture,
  describeConformance,
} from '../../harness/helpers/conformance/suite.ts'
import { expectToSurviveSlowServer } from '../../harness/helpers/slow-server.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import {
  type Dynalite,
  isDynaliteMissing,
  LOCK_TABLE,
  startDynalite,
} from '../../harness/servers/dynalite.ts'

const DAY_MS = 86_400_000
const awsTable = process.env['HOLDFAST_DYNAMODB_TABLE'] ?? ''
const isAws = awsTable !== ''
const tableName = isAws ? awsTable : LOCK_TABLE.TableName
const isMissing = !isAws && isDynaliteMissing()

let dynalite: Dynalite | undefined
let sharedClient: DynamoDBClient

describe.skipIf(isMissing)('the DynamoDB example', () => {
  beforeAll(async () => {
    if (!isAws) dynalite = await startDynalite()
    // With `cacheMiddleware`, the SDK can ignore the middleware that reads the Date header.
    sharedClient = new DynamoDBClient({ ...dynalite?.clientConfig, cacheMiddleware: true })
  })
  afterAll(async () => {
    sharedClient.destroy()
    await dynalite?.end()
  })

  describeConformance(
    'conformance',
    // The published type of a backend is opaque, and the fixture takes the internal one.
    () => createRealTimeFixture(() => createBackend(createStore()) as never),
    { canList: false },
  )

  test('the Date headers of all connections agree within maxClockSkewMs', async () => {
    // Each reply bounds the offset between its server's clock and the local monotonic clock.
    let [largestOffsetMs, smallestOffsetMs] = [-Infinity, Infinity]
    const name = createName()
    for (let sample = 0; sample < (isAws ? 300 : 12); sample += 1) {
      // A new connection may reach another of AWS's servers.
      const store = createStore(createClient())
      await store.read(name)
      const sentAt = performance.now()
      const { nowMs } = await store.read(name)
      largestOffsetMs = Math.max(largestOffsetMs, nowMs - performance.now())
      smallestOffsetMs = Math.min(smallestOffsetMs, nowMs - sentAt)
      await sleep(100)
    }
    expect(largestOffsetMs - smallestOffsetMs).toBeLessThan(createStore().maxClockSkewMs!)
    // Jobs need Unix time.
    expect(Math.abs(largestOffsetMs - performance.timeOrigin)).toBeLessThan(10_000)
  })

  test.skipIf(isAws)('a call, a try and a held lease survive replies of 2 s', () =>
    expectToSurviveSlowServer(dynalite!.port, (port) =>
      connect(createStore(createClient({ endpoint: `http://127.0.0.1:${port}` }))),
    ),
  )

  test('a lock takes two reads and two writes, which the documented policy allows', async () => {
    const client = createClient()
    const actions: string[] = []
    client.middlewareStack.add((next, { commandName }) => (args) => {
      actions.push(`dynamodb:${commandName?.replace(/Command$/, '')}`)
      return next(args)
    })
    await connectTo(createStore(client)).run(createName(), () => {})
    const policy: unknown = JSON.parse(readSnippet('dynamodb-policy'))
    expect(policy).toMatchObject({ Statement: [{ Action: actions.slice(0, 2) }] })
    expect(actions.slice(2)).toEqual(actions.slice(0, 2))
  })

  test('the documented table is the one that is tested', () => {
    const table: unknown = JSON.parse(readSnippet('dynamodb-table'))
    const TimeToLiveSpecification = { AttributeName: 'deleteAt', Enabled: true }
    expect(table).toEqual({
      Type: 'AWS::DynamoDB::Table',
      Properties: { ...LOCK_TABLE, TimeToLiveSpecification },
    })
  })

  // The proxy cannot read TLS.
  describe.skipIf(isAws).each([
    { maxAttempts: 3, hasRival: false },
    { maxAttempts: 3, hasRival: true },
    { maxAttempts: 1, hasRival: true },
  ])('a lost reply (maxAttempts: $maxAttempts, another write: $hasRival)', (scenario) => {
    test.for(['acquire', 'renew', 'release'])('does not lose the lease in %s', async (faulty) => {
      const name = createName()
      const proxy = closeAfterTest(await TcpProxy.start(dynalite!.port))
      const endpoint = `http://127.0.0.1:${proxy.port}`
      const client = createClient({ endpoint, maxAttempts: scenario.maxAttempts })
      const locks = connectTo(createStore(client))
      const rivalWrites: WriteRequest[] = []
      const rival = connectTo(recordWrites(createStore(), rivalWrites))
      let rivalToken: Promise<bigint> | undefined
      let hasResent = false

      async function runStep<T>(step: string, action: () => Promise<T>): Promise<T> {
        if (step !== faulty) return action()
        const replyWithheld = new Promise<void>((resolve) => {
          proxy.resetWhen = (text) => {
            if (text.includes('.PutItem')) resolve(proxy.stall(/^HTTP/, 'down'))
            return false
          }
        })
        const result = action()
        await replyWithheld
        proxy.resetWhen = (text) => {
          hasResent ||= text.includes('.PutItem') && text.includes('attempt=2')
          return false
        }
        if (scenario.hasRival) {
          rivalToken = rival.run(name, { wait: '60s' }, ({ fencingToken }) => fencingToken)
          await expect.poll(() => rivalWrites.length, { interval: 5 }).toBeGreaterThan(0)
        }
        proxy.reset()
        return result
      }

      const lease = await runStep('acquire', () => locks.acquire(name))
      await runStep('renew', () => lease.renew('40s'))
      expect(lease.signal.aborted).toBe(false)
      expect(await runStep('release', () => lease.release())).toBe('released')
      expect(hasResent).toBe(scenario.maxAttempts > 1)
      if (rivalToken) expect(await rivalToken).toBeGreaterThan(lease.fencingToken)
      expect(await rival.admin.inspect(name)).toBeUndefined()
    })
  })

  test('a repeated write succeeds until another client has written', async () => {
    const store = createStore()
    const first = await createWrite(store, 'first')
    expect([await store.compareAndSet(first), await store.compareAndSet(first)]).toEqual([
      true,
      true,
    ])
    const second = { ...first, expectedVersion: first.version, version: randomUUID() }
    expect(await store.compareAndSet(second)).toBe(true)
    expect(await store.compareAndSet(first)).toBe(false)
  })

  describe.each([-60_000, 60_000])("with the client's clock off by %i ms", (offsetMs) => {
    test.for([30_000, 30 * DAY_MS])(
      'an item is deleted a day after the ttlMs of its last write, for a lease of %i ms',
      async (ttl) => {
        shiftClock(offsetMs)
        const name = createName()
        const writes: WriteRequest[] = []
        const locks = connectTo(recordWrites(createStore(), writes))

        /** Checks the TTL attribute after `action`, and returns the `ttlMs` of its write. */
        async function checkDeleteAt(action: () => Promise<unknown>): Promise<number> {
          const before = await createStore().read(name)
          await action()
          const after = await createStore().read(name)
          const { name: id, ttlMs } = writes.at(-1)!
          const { Item } = await sharedClient.send(
            new GetItemCommand({
              TableName: tableName,
              Key: { id: { S: id } },
              ConsistentRead: true,
            }),
          )
          const writtenAt = Number(Item?.['deleteAt']?.N) * 1000 - DAY_MS - ttlMs
          expect(writtenAt).toBeGreaterThanOrEqual(before.nowMs)
          expect(writtenAt).toBeLessThanOrEqual(after.nowMs + 1000)
          // `new Date()` is not shifted.
          expect(Math.abs(after.nowMs - new Date().getTime())).toBeLessThan(30_000)
          return ttlMs
        }

        let token = ''
        const acquire = async (): Promise<void> =>
          void ({ token } = await locks.acquire(name, { detached: true, ttl }))
        expect(await checkDeleteAt(acquire)).toBeGreaterThanOrEqual(ttl)
        expect(await checkDeleteAt(() => locks.release(name, token))).toBeLessThan(ttl)
      },
    )
  })

  test('a client whose clock is ahead cannot take a lease from one that is behind', async () => {
    const name = createName()
    shiftClock(-60_000)
    const { token } = await connectTo().acquire(name, { detached: true, ttl: '50s' })
    shiftClock(60_000)
    const locks = connectTo()
    expect(await locks.tryAcquire(name)).toBeUndefined()
    expect(await locks.release(name, token)).toBe(true)
  })

  test('the lease of a client whose clock is ahead expires for one that is behind', async () => {
    const name = createName()
    shiftClock(60_000)
    const first = await connectTo().acquire(name, { detached: true, ttl: '1s' })
    shiftClock(-60_000)
    const second = await connectTo().acquire(name, { wait: '50s' })
    expect(second.fencingToken).toBeGreaterThan(first.fencingToken)
  })

  describe('errors', () => {
    test('a missing table is INVALID_CONFIG', async () => {
      const locks = connectTo(createDynamoStore(sharedClient, `${tableName}-missing`))
      await expect(locks.acquire(createName())).rejects.toMatchObject({
        code: 'INVALID_CONFIG',
        message: expect.stringMatching(/-missing'.*Create the table/),
      })
    })

    test.skipIf(isAws)('a table with another key is INVALID_CONFIG', async () => {
      await sharedClient.send(
        new CreateTableCommand({
          ...LOCK_TABLE,
          TableName: 'orders',
          AttributeDefinitions: [{ AttributeName: 'id', AttributeType: 'N' }],
        }),
      )
      const store = createDynamoStore(sharedClient, 'orders')
      await expect
        .poll(() => store.read('a').catch((error: unknown) => error))
        .toMatchObject({ code: 'INVALID_CONFIG', message: expect.stringContaining("string 'id'") })
    })

    test.skipIf(isAws).for([
      ['region', 'INVALID_CONFIG', 'Set AWS_REGION'],
      ['credentials', 'PERMISSION_DENIED', "Check the client's credentials"],
    ] as const)('a client without %s is not an outage', async ([setting, code, advice]) => {
      for (const name of Object.keys(process.env))
        if (name.startsWith('AWS_')) vi.stubEnv(name, undefined)
      vi.stubEnv('AWS_CONFIG_FILE', devNull)
      vi.stubEnv('AWS_SHARED_CREDENTIALS_FILE', devNull)
      vi.stubEnv('AWS_EC2_METADATA_DISABLED', 'true')
      onTestFinished(() => void vi.unstubAllEnvs())
      const locks = connectTo(createStore(createClient({ [setting]: undefined })))
      await expect(locks.acquire(createName())).rejects.toMatchObject({
        code,
        message: expect.stringContaining(advice),
      })
    })

    test('an unsigned request is PERMISSION_DENIED', async () => {
      const client = createClient({ signer: { sign: async (request) => request } })
      await expect(connectTo(createStore(client)).acquire(createName())).rejects.toMatchObject({
        code: 'PERMISSION_DENIED',
        message: expect.stringContaining('credentials'),
      })
    })

    test('a denial by IAM is PERMISSION_DENIED, and names the actions', async () => {
      // dynalite has no IAM.
      const __type = 'com.amazon.coral.service#AccessDeniedException'
      const store = await createStoreWithFixedReply(400, { __type, Message: 'not authorized' })
      await expect(connectTo(store).acquire(createName())).rejects.toMatchObject({
        code: 'PERMISSION_DENIED',
        message: expect.stringContaining('Allow dynamodb:GetItem and dynamodb:PutItem'),
      })
    })

    test('a reply without a Date header is INVALID_CONFIG', async () => {
      const store = await createStoreWithFixedReply(200, {})
      await expect(connectTo(store).acquire(createName())).rejects.toMatchObject({
        code: 'INVALID_CONFIG',
        message: expect.stringContaining('no Date header'),
      })
    })

    test('a queue above 400 kB is STORE_FULL', async () => {
      const store = createStore()
      const write = await createWrite(store, 'x'.repeat(400 * 1024))
      await expect(store.compareAndSet(write)).rejects.toMatchObject({ code: 'STORE_FULL' })
    })
  })
})

function createName(): string {
  return `test:${randomUUID()}`
}

function createClient(config: DynamoDBClientConfig = {}): DynamoDBClient {
  const client = new DynamoDBClient({ ...dynalite?.clientConfig, ...config })
  onTestFinished(() => client.destroy())
  return client
}

function createStore(client = sharedClient): Store {
  return createDynamoStore(client, tableName)
}

function connectTo(store = createStore()): Locks {
  return closeAfterTest(connect(store))
}

/** Returns a write that creates a new item, after the read that precedes every write. */
async function createWrite(store: Store, value: string): Promise<WriteRequest> {
  const name = createName()
  await store.read(name)
  const expiry = { ttlMs: 0, deleteAt: Date.now() + DAY_MS }
  return { name, expectedVersion: '', version: randomUUID(), value, summary: '', ...expiry }
}

/** Wraps a store, and appends its successful writes to `writes`. */
function recordWrites(store: Store, writes: WriteRequest[]): Store {
  return {
    ...store,
    async compareAndSet(request) {
      const isWritten = await store.compareAndSet(request)
      if (isWritten) writes.push(request)
      return isWritten
    },
  }
}

/** Creates a store whose server gives one reply, without a Date header, to every request. */
async function createStoreWithFixedReply(status: number, body: object): Promise<Store> {
  const server = createServer((_, response) => {
    response.sendDate = false
    response.writeHead(status, { 'content-type': 'application/x-amz-json-1.0' })
    response.end(JSON.stringify(body))
  })
  await once(closeAfterTest(server).listen(0, '127.0.0.1'), 'listening')
  const { port } = server.address() as AddressInfo
  return createStore(createClient({ endpoint: `http://127.0.0.1:${port}` }))
}

/** Shifts this process's wall clock until the test ends. The server's clock stays right. */
function shiftClock(offsetMs: number): void {
  const now = vi.spyOn(Date, 'now').mockImplementation(() => new Date().getTime() + offsetMs)
  onTestFinished(() => now.mockRestore())
}
