/** A grant that has used up most of its TTL is renewed before the caller's work begins. */

import { describe, expect, test } from 'vitest'
import type { Lease, Locks } from '../../../src/index.ts'
import { trackOutcome } from '../../harness/helpers/world.ts'
import { createSlowServer } from '../slow-server.ts'

const OPTIONS = { ttl: 2000, wait: 0 }

describe.each([
  ['acquire with a wait', (locks) => locks.acquire('a', { ...OPTIONS, wait: '1m' })],
  ['acquire with wait: 0', (locks) => locks.acquire('a', OPTIONS)],
  ['tryAcquire', (locks) => locks.tryAcquire('a', OPTIONS)],
] satisfies [string, (locks: Locks) => Promise<Lease | undefined>][])('%s', (_, acquire) => {
  test('keeps its lease if the grant leaves no time for a renewal', async () => {
    const server = createSlowServer(0)
    server.getDelayMs = ({ op }) => (op === 'acquire' ? 1700 : 400)
    const lease = await server.time.runUntilSettled(acquire(server.locks))
    await server.time.advance(10_000)
    expect(lease?.signal.aborted).toBe(false)
  })

  test('needs only one command if over half of the ttl is left', async () => {
    const server = createSlowServer(0)
    server.getDelayMs = () => 900
    await server.time.runUntilSettled(acquire(server.locks))
    expect(server.log.map(({ command }) => command.op)).toEqual(['acquire'])
  })
})

test('a try does not report that it has waited for its own slow grant', async () => {
  const server = createSlowServer(0)
  server.getDelayMs = ({ op }) => (op === 'acquire' ? 1700 : 400)
  const lease = await server.time.runUntilSettled(server.locks.tryAcquire('a', OPTIONS))
  expect(lease?.waited).toBe(false)
})

test('a try gives its slow grant back if the renewal gets no reply', async () => {
  const server = createSlowServer(0)
  server.getDelayMs = ({ op }) => (op === 'acquire' ? 1700 : op === 'renew' ? Infinity : 0)
  const trying = trackOutcome(server.locks.tryAcquire('a', OPTIONS))
  await server.time.advance(7000)
  expect(trying).toMatchObject({ settled: true, error: { code: 'UNAVAILABLE' } })
  await server.time.advance(10_000)
  expect(server.log.map(({ command }) => command.op)).toContain('release')
})
