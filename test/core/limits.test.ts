import { expect, test } from 'vitest'
import { MAX_CAPACITY } from '../../src/contract.ts'
import { REFUSED, TIMED_OUT } from '../harness/helpers/busy-errors.ts'
import { bindCommands } from '../harness/helpers/commands.ts'
import { createWorld } from '../harness/helpers/world.ts'

test('the error about a holder contains no terminal control characters', async () => {
  const { locks, sharedBackend } = createWorld()
  const metadata = JSON.stringify({
    host: 'a\u202Eb',
    pid: { toString: 'evil' },
    user: ['x'],
    label: '\u001B]0;owned\u0007job',
  })
  const request = {
    weight: MAX_CAPACITY,
    capacity: MAX_CAPACITY,
    ttlMs: 9e9,
    waiterTtlMs: 9e9,
    blocking: true,
  }
  await bindCommands(sharedBackend).acquire({
    ...request,
    name: 'lock:a',
    ownerToken: '1',
    metadata,
  })
  const refused = locks.acquire('a', { wait: 0 })
  await expect(refused).rejects.toMatchObject({ ...REFUSED, holder: 'ab (]0;ownedjob)' })
  await expect(refused).rejects.toThrow('"a" is held by ab (]0;ownedjob).')
  await bindCommands(sharedBackend).acquire({
    ...request,
    name: 'lock:b',
    ownerToken: '2',
    metadata: '\u0007',
  })
  await expect(locks.acquire('b', { wait: 0 })).rejects.toThrow('"b" is busy.')
  const longMetadata = JSON.stringify({ label: 'x'.repeat(2_000_000) })
  await bindCommands(sharedBackend).acquire({
    ...request,
    name: 'lock:c',
    ownerToken: '3',
    metadata: longMetadata,
  })
  await expect(locks.acquire('c', { wait: 0 })).rejects.toMatchObject({
    holder: `${'x'.repeat(60)}…`,
  })
})

test('the defaults of the client apply to options that a call omits', async () => {
  const { time, locks, peer } = createWorld({ ttl: '4s', wait: '2s', margin: '1s' })
  const lease = await locks.acquire('a')
  expect(lease.remainingMs).toBeCloseTo(3000, 0)
  await peer.locks.acquire('b')
  await expect(time.runUntilSettled(locks.acquire('b'))).rejects.toMatchObject(TIMED_OUT)
  expect(time.now).toBeCloseTo(2000, 0)
})

test('a prefix isolates applications that share a server', async () => {
  const { createProcess } = createWorld()
  const shop = createProcess({ prefix: 'shop:' }).locks
  const blog = createProcess({ prefix: 'blog:' }).locks
  const lease = await shop.acquire('a')
  expect(lease.name).toBe('a')
  await blog.acquire('a')
  await shop.semaphore('s', 2).acquire()
  expect((await shop.admin.inspect('a'))?.name).toBe('a')
  const listed = []
  for await (const { name, kind } of shop.admin.list()) listed.push([kind, name])
  expect(listed).toEqual([
    ['lock', 'a'],
    ['semaphore', 's'],
  ])
})
