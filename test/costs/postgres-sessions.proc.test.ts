/** What a client costs the other sessions of PostgreSQL: row locks, and a wake-up for each NOTIFY. */

import { describe, expect, onTestFinished, test } from 'vitest'
import { PostgresBackend } from '../../src/backends/postgres/backend.ts'
import type { Connection } from '../../src/backends/postgres/client.ts'
import { connectToFirstWritableServer } from '../../src/backends/postgres/connection.ts'
import { parsePostgresUrl } from '../../src/backends/postgres/url.ts'
import type { BackendEvent, LockRequest } from '../../src/contract.ts'
import { SimulatedTime } from '../../src/testing/simulated.ts'
import { HOUR_MS } from '../../src/util/time-units.ts'
import { admin, serverUrl, useServer } from '../backends/postgres/helpers.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { bindCommands } from '../harness/helpers/commands.ts'
import { DatabaseServer, POSTGRES } from '../harness/servers/database.ts'

useServer(POSTGRES)

const PATIENT = { timeout: 30_000 }

function setUp() {
  const time = new SimulatedTime(1)
  const name = `lock:${crypto.randomUUID()}`
  const location = parsePostgresUrl(serverUrl())
  let session: Connection
  const backend = closeAfterTest(
    new PostgresBackend(
      async (...args) => (session = await connectToFirstWritableServer(location, ...args)),
      time.runtime(),
    ),
  )
  const events: BackendEvent[] = []
  backend.subscribe((event) => events.push(event))
  const { acquire, release } = bindCommands(backend)
  const enqueue = async (claimTimeoutMs = 1000): Promise<LockRequest> => {
    const times = { ttlMs: HOUR_MS, waiterTtlMs: 4 * HOUR_MS, claimTimeoutMs }
    const ownerToken = crypto.randomUUID()
    const request = { name, ownerToken, weight: 1, capacity: 1, blocking: true, ...times }
    await acquire(request)
    return request
  }
  const countChannels = async () => (await session.query('SELECT pg_listening_channels()')).length
  return { time, name, backend, events, enqueue, release, countChannels }
}

describe.skipIf(DatabaseServer.isMissing(POSTGRES))('postgres', () => {
  test.for([
    { count: 1, isRollCall: false },
    { count: 1, isRollCall: true },
    { count: 3, isRollCall: false },
    { count: 3, isRollCall: true },
  ])("polls do not need the name's row: %j", async ({ count, isRollCall }) => {
    const { backend, enqueue } = setUp()
    await enqueue()
    const refs: LockRequest[] = []
    while (refs.length < count) refs.push(await enqueue(isRollCall ? 2 * HOUR_MS : 1000))
    const blocker = await admin.connect()
    onTestFinished(() => blocker.release(true))
    await blocker.query('BEGIN; SELECT FROM holdfast.names FOR UPDATE')
    const polls = refs.map((ref) => ({ op: 'renew', ref, ttlMs: HOUR_MS }) as const)
    expect(await Promise.all(backend.execute(polls))).toMatchObject(
      refs.map((_, index) => ({ status: 'waiting', ahead: index + 1 })),
    )
  })

  test('a client listens while it waits, stops afterwards, and then misses no grant', async () => {
    const { time, name, events, enqueue, release, countChannels } = setUp()
    await enqueue()
    const waiter = await enqueue()
    await expect.poll(() => events, PATIENT).toEqual([{ type: 'resync' }])
    await time.advance(60_000)
    expect(await countChannels()).toBe(1)
    await release(waiter)
    await time.advance(8000)
    expect(await countChannels()).toBe(0)
    await enqueue()
    await expect
      .poll(() => events, PATIENT)
      .toMatchObject([{ type: 'resync' }, { type: 'request-changed', name }])
    expect(await countChannels()).toBe(1)
  })

  test('a client listens for as long as it watches', async () => {
    const { time, name, backend, countChannels } = setUp()
    for (let round = 0; round < 2; round += 1) {
      const unwatch = backend.watch(name, () => {})
      await backend.execute([{ op: 'inspect', name }])[0]
      await expect.poll(countChannels, PATIENT).toBe(1)
      await time.advance(60_000)
      expect(await countChannels()).toBe(1)
      unwatch()
      await time.advance(8000)
      expect(await countChannels()).toBe(0)
    }
  })
})
