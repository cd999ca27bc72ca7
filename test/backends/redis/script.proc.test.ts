/** Compares the script on a real server with the reference. */
import { Redis } from 'ioredis'
import assert from 'node:assert/strict'
import { expect, onTestFinished, test } from 'vitest'
import type { LockRequest, HeldResult } from '../../../src/contract.ts'
import { MAX_CAPACITY } from '../../../src/contract.ts'
import { adaptClient } from '../../../src/backends/redis/connection.ts'
import { RedisBackend } from '../../../src/backends/redis/index.ts'
import type { Wakeup, Step, SystemUnderTest } from '../../helpers/differential.ts'
import { START_MS, expectMatchesReference, testClockSkew } from '../../helpers/differential.ts'
import { closeAfterFile } from '../../helpers/cleanup.ts'
import { RedisServer } from '../../../harness/servers/redis.ts'
import { bindCommands } from '../../helpers/commands.ts'
import { setClock, staged } from './staged.ts'

const admin = closeAfterFile(new Redis(closeAfterFile(await RedisServer.start()).port))

async function open(): Promise<SystemUnderTest & { readonly backends: readonly [RedisBackend] }> {
  // A run that has failed leaves something behind.
  await admin.flushall()
  return {
    backends: [new RedisBackend(adaptClient(admin), {}, { scripts: staged })],
    setClock: (serverMs, processMs) => setClock(admin, serverMs, processMs),
    compareWakeups,
    async end() {
      for (const key of await admin.keys('holdfast:*'))
        assert.ok((await admin.pttl(key)) > 0, `${key} expires`)
      await admin.flushall()
    },
  }
}

async function compareWakeups(news: readonly Wakeup[]): Promise<void> {
  const hints = await admin.lrange('test:hints', 0, -1)
  await admin.del('test:hints')
  // A later command of the same list may end a place whose owner was told.
  const missing = news
    .map(({ name, fencingToken }) => `${fencingToken} holdfast:{${name}}`)
    .filter((each) => !hints.includes(each))
  assert.deepEqual(missing, [])
}

const whole = {
  weight: MAX_CAPACITY,
  capacity: MAX_CAPACITY,
  ttlMs: 1000,
  waiterTtlMs: 1000,
  blocking: true,
}
const joins = (name: number, n: number, terms: Omit<LockRequest, 'name' | 'ownerToken'>) =>
  ({ op: 'acquire', name, requestIndex: n, options: terms }) as const

/** Rare cases that random tests found. */
const examples: readonly Step[][] = [
  // In one request, an entry is granted, lingers, and is evicted. It must get no hint.
  [
    { process: 0, request: [joins(0, 0, whole), joins(0, 1, whole)] },
    {
      process: 0,
      request: [
        { op: 'forceRelease', name: 0, requestIndex: 0 },
        { op: 'release', name: 0, requestIndex: 1, retainMs: 80 },
        { op: 'forceRelease', name: 0, requestIndex: 1 },
      ],
    },
    'inspect',
  ],
  // The script is not asked about an entry that can never hold. So it does not yet see that the entry before it has ended.
  [
    {
      process: 0,
      request: [0, 1].map((n) => joins(1, n, { ...whole, weight: 1, capacity: 1, ttlMs: 50 })),
    },
    { advanceMs: 50 },
    { process: 0, request: [0, 1].map((name) => joins(name, 2, { ...whole, capacity: 1 })) },
    'inspect',
  ],
]

test('a list of commands is answered as by the reference, gives the same hints, and leaves the same queues', () =>
  expectMatchesReference(open, { runs: 600, examples }))

testClockSkew(open)

test('when the clock is set back, a name is remembered until its last fence is past, and a key as long as its lease', async () => {
  const { backends, setClock, end } = await open()
  onTestFinished(async () => {
    await backends[0].close()
    await end()
  })
  const entry = { ...whole, name: 'back', ownerToken: 'first' }
  const { acquire, release, renew } = bindCommands(backends[0])
  await setClock(START_MS, START_MS)
  await acquire(entry)
  await setClock(START_MS - 600_000, START_MS)
  await renew(entry, 200_000)
  expect(await admin.pttl('holdfast:{back}')).toBeGreaterThan(600_000 + 200_000)
  await release(entry)
  expect(await acquire({ ...entry, ownerToken: 'second' })).toMatchObject({
    status: 'held',
    fencingToken: START_MS * 1000 + 1,
  })
  await release({ ...entry, ownerToken: 'second' })
  expect(await admin.pttl('holdfast:{back}')).toBeGreaterThan(600_000)
})

test.each(['has expired', 'was force-released'])(
  'after a lease %s, the last fence is remembered for a day, so fences grow if the clock is set back',
  async (how) => {
    const { backends, setClock, end } = await open()
    onTestFinished(async () => {
      await backends[0].close()
      await end()
    })
    const paused = { ...whole, name: 'paused', ownerToken: 'first' }
    const next = { ...paused, ownerToken: 'second' }
    const { forceRelease, acquire, release } = bindCommands(backends[0])
    await setClock(START_MS, START_MS)
    const { fencingToken } = (await acquire(paused)) as HeldResult
    if (how === 'was force-released') await forceRelease('paused', fencingToken)
    else await setClock(START_MS + 10_000, START_MS + 10_000)
    expect(await acquire(next)).toMatchObject({ status: 'held' })
    await release(next)
    // Redis counts the life of a key by its own clock.
    expect(await admin.pttl('holdfast:{paused}')).toBeGreaterThan(23 * 3_600_000)
    await setClock(START_MS - 3_600_000, START_MS)
    expect(
      ((await acquire({ ...paused, ownerToken: 'third' })) as HeldResult).fencingToken,
    ).toBeGreaterThan(fencingToken)
  },
)

test('the keys of a crowd live as long as its leases', async () => {
  const { backends, setClock, end } = await open()
  onTestFinished(async () => {
    await backends[0].close()
    await end()
  })
  const { acquire, renew } = bindCommands(backends[0])
  const permits = ['first', 'second'].map((id) => ({
    ...whole,
    name: 'long',
    ownerToken: id,
    weight: 1,
    capacity: 2,
  }))
  await setClock(START_MS, START_MS)
  for (const each of permits) await acquire({ ...each, ttlMs: 10_000 })
  const ttlMs = 100 * 3_600_000
  await renew(permits[0]!, ttlMs)
  for (const key of await admin.keys('holdfast:*'))
    expect(await admin.pttl(key), key).toBeGreaterThan(ttlMs)
})
