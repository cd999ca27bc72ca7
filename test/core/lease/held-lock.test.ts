/**
 * The client checks its deadline itself after a blocked event loop. In these tests, neither a timer
 * nor the server can reveal the loss first: the server keeps the lease 10 s longer than the client.
 */

import { expect, test } from 'vitest'
import type { LeaseHandle } from '../../../src/core/lease/lease-handle.ts'
import { interceptCommands } from '../../harness/helpers/commands.ts'
import { createWorld } from '../../harness/helpers/world.ts'

const LEASE = { ttl: '30s', margin: '10s' } as const
const LIMITS = [
  ['expired', LEASE, 21_000],
  ['max-hold', { ...LEASE, maxHold: '1s' }, 2000],
] as const

test.for(LIMITS)('run and release report the loss: %s', async ([reason, options, blockMs]) => {
  const { time, locks } = createWorld()
  await expect(locks.run('a', options, () => time.block(blockMs))).rejects.toMatchObject({ reason })
  const lease = await locks.acquire('b', options)
  time.block(blockMs)
  expect(await lease.release()).toBe('lost')
})

test.for(LIMITS)('close does not hide the loss: %s', async ([reason, options, blockMs]) => {
  const { time, locks, isFree } = createWorld()
  const lease = await locks.acquire('a', options)
  time.block(blockMs)
  await locks.close()
  expect(lease.signal.reason).toMatchObject({ reason })
  // The holder gets its margin to stop.
  expect(await isFree('a')).toBe(false)
})

test.for(['succeeds', 'fails'])('a renewal that %s too late ends the lease', async (outcome) => {
  const { time, locks } = createWorld({
    wrap: (backend) =>
      interceptCommands(backend, {
        async renew(_, next) {
          const result = await next()
          time.block(15_000)
          if (outcome === 'fails') throw new Error('the connection was reset')
          return result
        },
      }),
  })
  const lease = await locks.acquire('a', LEASE)
  const states: string[] = []
  for (const state of ['suspended', 'lost'] as const) lease.on(state, () => states.push(state))
  await time.advance(7000)
  expect(states).toEqual(['lost'])
})

test('a signal that is first read after the loss stays the same object', async () => {
  const { time, locks } = createWorld()
  const lease = await locks.acquire('a', LEASE)
  time.block(21_000)
  const { signal } = lease
  expect([signal.aborted, lease.signal === signal]).toEqual([true, true])
})

test.for([{ replyMs: 50 }, { replyMs: 50, lose: 'reply' } as const])(
  'a renewal in flight does not revive an abandoned lease: %j',
  async (fault) => {
    const { time, locks, calls } = createWorld({
      plan: (op) => (op === 'renew' ? fault : undefined),
    })
    const { heldLock, signal } = (await locks.acquire('a', LEASE)) as LeaseHandle
    await time.advance(6690)
    heldLock.abandon(() => heldLock.createError('closed', 'was abandoned.'))
    heldLock.handleEvent('request-changed')
    await time.advance(14_000)
    expect(signal.reason).toMatchObject({ reason: 'closed' })
    expect(calls.filter((op) => op === 'renew')).toHaveLength(1)
  },
)
