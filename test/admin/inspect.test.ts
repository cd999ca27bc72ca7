import { expect, test } from 'vitest'
import { bindCommands } from '../helpers/commands.ts'
import { trackOutcome, createWorld } from '../core/helpers.ts'

test('inspect shows who holds, since when, and who waits, in order', async () => {
  const { time, locks, peer, createProcess } = createWorld()
  const lease = await peer.locks.acquire('a', { ttl: '30s', label: 'first' })
  await time.advance(1000)
  void locks.acquire('a', { label: 'second' })
  await time.flush()
  void createProcess().locks.acquire('a', { label: 'third' })
  await time.advance(500)
  const seen = (await locks.inspect('a'))!
  expect(seen).toMatchObject({ name: 'a', kind: 'lock' })
  expect(seen.holders).toMatchObject([
    {
      fencingToken: lease.fencingToken,
      exclusive: true,
      retained: false,
      owner: { host: 'host-2', pid: 1002, label: 'first' },
    },
  ])
  expect(seen.holders[0]?.ageMs).toBeCloseTo(1500, 0)
  expect(seen.holders[0]?.heldMs).toBeCloseTo(1500, 0)
  expect(seen.holders[0]?.remainingMs).toBeCloseTo(28_500, 0)
  expect(seen.waiters).toMatchObject([
    { owner: { label: 'second' }, heldMs: undefined },
    { owner: { label: 'third' }, heldMs: undefined },
  ])
})

test('nobody is seen where nobody is, and each kind has its own queue', async () => {
  const { locks } = createWorld()
  expect(await locks.inspect('a')).toBeUndefined()
  await locks.semaphore('a', 3).acquire({ permits: 2 })
  expect(await locks.inspect('a')).toBeUndefined()
  expect(await locks.inspect('a', { kind: 'semaphore' })).toMatchObject({
    capacity: 3,
    holders: [{ weight: 2, exclusive: false }],
  })
  await locks.acquire('ab')
  expect(await locks.inspect('a')).toBeUndefined()
})

test('info of strangers is shown as far as it can be read', async () => {
  const { locks, sharedBackend } = createWorld()
  const entry = { weight: 1, capacity: 10, ttlMs: 9e9, waiterTtlMs: 9e9, blocking: true }
  const infos = ['plain text', '[1]', '5', 'null', '{"host":"x","label":"y"}']
  for (const [n, info] of infos.entries())
    await bindCommands(sharedBackend).acquire({
      ...entry,
      name: 'lock:a',
      ownerToken: `${n}`,
      metadata: info,
    })
  await bindCommands(sharedBackend).acquire({ ...entry, name: 'lock:a', ownerToken: 'none' })
  const seen = await locks.inspect('a')
  expect(seen?.holders.map(({ owner }) => owner)).toMatchObject([
    { label: 'plain text' },
    {},
    {},
    {},
    { host: 'x', label: 'y' },
    {},
  ])
})

test('list shows all names of all kinds that begin with a text', async () => {
  const { locks } = createWorld()
  await locks.acquire(['orders:1', 'orders:2', 'users:1'])
  await locks.semaphore('orders:gpu', 2).acquire()
  await locks.election('orders').acquire()
  const list = async (start?: string) => {
    const seen: string[] = []
    for await (const { kind, name } of locks.list(start)) seen.push(`${kind} ${name}`)
    return seen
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

test('evict ends a lease by its fence, and its holder is told at its next renewal', async () => {
  const { time, locks, peer } = createWorld()
  const lease = await locks.acquire('a', { ttl: '30s' })
  const next = trackOutcome(peer.locks.acquire('a'))
  await time.flush()
  expect(await peer.locks.forceRelease('a', lease.fencingToken - 1n)).toBe(false)
  expect(await peer.locks.forceRelease('a', lease.fencingToken)).toBe(true)
  expect(await peer.locks.forceRelease('a', lease.fencingToken)).toBe(false)
  const [eviction] = (await locks.recentForceReleases()).filter(
    ({ fencingToken }) => fencingToken === lease.fencingToken,
  )
  expect(eviction).toMatchObject({
    kind: 'lock',
    name: 'a',
    owner: { host: expect.any(String) as string },
  })
  await time.advance(10_001)
  expect(lease.state).toBe('lost')
  expect(next.value?.state).toBe('held')
  await time.advance(60_000)
  expect(await locks.recentForceReleases()).toEqual([])
})

test('a silent coordinator draws out no question for ever', async () => {
  const { time, locks } = createWorld({ plan: 'silent' })
  const unreachable = { code: 'UNAVAILABLE' }
  await expect(time.runUntilSettled(locks.inspect('a'))).rejects.toMatchObject(unreachable)
  await expect(time.runUntilSettled(locks.list().next())).rejects.toMatchObject(unreachable)
  await expect(time.runUntilSettled(locks.forceRelease('a', 1n))).rejects.toMatchObject(unreachable)
  await expect(time.runUntilSettled(locks.diagnose())).rejects.toMatchObject(unreachable)
  await expect(time.runUntilSettled(locks.election('a').leader())).rejects.toMatchObject(
    unreachable,
  )
  await expect(time.runUntilSettled(locks.election('a').observe().next())).rejects.toMatchObject(
    unreachable,
  )
})
