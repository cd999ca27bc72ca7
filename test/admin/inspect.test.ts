import { expect, test } from 'vitest'
import { bindCommands } from '../harness/helpers/commands.ts'
import { trackOutcome, createWorld } from '../harness/helpers/world.ts'

test('inspect shows who holds, since when, and who waits, in order', async () => {
  const { time, locks, peer, createProcess } = createWorld()
  const lease = await peer.locks.acquire('a', { ttl: '30s', label: 'first' })
  await time.advance(1000)
  void locks.acquire('a', { label: 'second' })
  await time.flush()
  void createProcess().locks.acquire('a', { label: 'third' })
  await time.advance(500)
  const status = (await locks.admin.inspect('a'))!
  expect(status).toMatchObject({ name: 'a', kind: 'lock' })
  expect(status.holders).toMatchObject([
    {
      fencingToken: lease.fencingToken,
      exclusive: true,
      retained: false,
      owner: { host: 'host-2', pid: 1002, label: 'first' },
    },
  ])
  expect(status.holders[0]?.ageMs).toBeCloseTo(1500, 0)
  expect(status.holders[0]?.heldMs).toBeCloseTo(1500, 0)
  expect(status.holders[0]?.remainingMs).toBeCloseTo(28_500, 0)
  expect(status.waiters).toMatchObject([
    { owner: { label: 'second' }, heldMs: undefined },
    { owner: { label: 'third' }, heldMs: undefined },
  ])
})

test('a free lock has no status, and each kind has its own queue', async () => {
  const { locks } = createWorld()
  expect(await locks.admin.inspect('a')).toBeUndefined()
  await locks.semaphore('a', 3).acquire({ permits: 2 })
  expect(await locks.admin.inspect('a')).toBeUndefined()
  expect(await locks.admin.inspect('a', { kind: 'semaphore' })).toMatchObject({
    limits: [3],
    holders: [{ permits: 2, limit: 3, exclusive: false }],
  })
  await locks.acquire('ab')
  expect(await locks.admin.inspect('a')).toBeUndefined()
})

test('foreign metadata is shown as far as it can be parsed', async () => {
  const { locks, sharedBackend } = createWorld()
  const request = { weight: 1, capacity: 10, ttlMs: 9e9, waiterTtlMs: 9e9, blocking: true }
  const metadataValues = ['plain text', '[1]', '5', 'null', '{"host":"x","label":"y"}']
  for (const [index, metadata] of metadataValues.entries())
    await bindCommands(sharedBackend).acquire({
      ...request,
      name: 'lock:a',
      ownerToken: `${index}`,
      metadata,
    })
  await bindCommands(sharedBackend).acquire({ ...request, name: 'lock:a', ownerToken: 'none' })
  const status = await locks.admin.inspect('a')
  expect(status?.holders.map(({ owner }) => owner)).toMatchObject([
    { label: 'plain text' },
    {},
    {},
    {},
    { host: 'x', label: 'y' },
    {},
  ])
})

test('list shows the names of all kinds that start with a prefix', async () => {
  const { locks } = createWorld()
  await locks.acquire(['orders:1', 'orders:2', 'users:1'])
  await locks.semaphore('orders:gpu', 2).acquire()
  await locks.election('orders').acquire()
  const list = async (prefix?: string) => {
    const listed: string[] = []
    for await (const { kind, name } of locks.admin.list(prefix)) listed.push(`${kind} ${name}`)
    return listed
  }
  expect(await list()).toEqual([
    'lock orders:1',
    'lock orders:2',
    'lock users:1',
    'semaphore orders:gpu',
    'election orders',
  ])
  expect(await list('orders:')).toEqual(['lock orders:1', 'lock orders:2', 'semaphore orders:gpu'])
  expect(await list('nobody')).toEqual([])
})

test('forceRelease ends a lease by its fencing token, and its holder detects that by its next renewal', async () => {
  const { time, locks, peer } = createWorld()
  const lease = await locks.acquire('a', { ttl: '30s' })
  const next = trackOutcome(peer.locks.acquire('a'))
  await time.flush()
  expect(await peer.locks.admin.forceRelease('a', lease.fencingToken - 1n)).toBe(false)
  expect(await peer.locks.admin.forceRelease('a', lease.fencingToken)).toBe(true)
  expect(await peer.locks.admin.forceRelease('a', lease.fencingToken)).toBe(false)
  await time.advance(10_001)
  expect(lease.state).toBe('lost')
  expect(next.value?.state).toBe('held')
})

test('every read times out on an unresponsive server', async () => {
  const { time, locks } = createWorld({ plan: 'silent' })
  const unavailable = { code: 'UNAVAILABLE' }
  await expect(time.runUntilSettled(locks.admin.inspect('a'))).rejects.toMatchObject(unavailable)
  await expect(time.runUntilSettled(locks.admin.list().next())).rejects.toMatchObject(unavailable)
  await expect(time.runUntilSettled(locks.admin.forceRelease('a', 1n))).rejects.toMatchObject(
    unavailable,
  )
  await expect(time.runUntilSettled(locks.admin.diagnose())).rejects.toMatchObject(unavailable)
  await expect(time.runUntilSettled(locks.election('a').leader())).rejects.toMatchObject(
    unavailable,
  )
  await expect(time.runUntilSettled(locks.election('a').observe().next())).rejects.toMatchObject(
    unavailable,
  )
})
