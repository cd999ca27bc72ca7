import { expect, test } from 'vitest'
import { BackendError } from '../../src/errors.ts'
import { trackOutcome, createWorld } from '../core/helpers.ts'

const HANG = { lose: 'request', silent: true } as const

test('a check is one read, and reports its latency', async () => {
  const { time, locks, calls } = createWorld({ plan: () => ({ requestMs: 10, replyMs: 20 }) })
  const health = await time.runUntilSettled(locks.checkHealth())
  expect(health).toEqual({ ok: true, latencyMs: expect.closeTo(30, 0) })
  expect(calls).toEqual(['inspect'])
})

test('each check of a hanging server ends at its own timeout', async () => {
  const { time, locks } = createWorld({ plan: () => HANG })
  const short = trackOutcome(locks.checkHealth())
  const long = trackOutcome(locks.checkHealth({ timeout: '8s' }))
  await time.advance(999)
  expect(short.settled).toBe(false)
  await time.advance(2)
  expect(short.value).toMatchObject({ ok: false, error: { code: 'UNAVAILABLE' } })
  await time.advance(6998)
  expect(long.settled).toBe(false)
  await time.advance(2)
  expect(long.value).toMatchObject({ error: { message: expect.stringContaining('within 8.0 s') } })
})

test('checks during an outage share a read, and succeed after it', async () => {
  let isDown = true
  const { time, locks, calls } = createWorld({ plan: () => (isDown ? HANG : undefined) })
  for (let count = 0; count < 140; count += 1) {
    void locks.checkHealth()
    await time.advance(100)
  }
  // One for each request timeout of 5 s.
  expect(calls).toHaveLength(3)
  isDown = false
  const health = await time.runUntilSettled(locks.checkHealth({ timeout: '2s' }))
  expect(health.ok).toBe(true)
})

test.for([
  [new BackendError('PERMISSION_DENIED', 'wrong password'), 'PERMISSION_DENIED'],
  [new Error('socket hang up'), 'UNAVAILABLE'],
] as const)('an error of the backend is a result: %s', async ([fail, code]) => {
  const { time, locks } = createWorld({ plan: () => ({ fail }) })
  const health = await time.runUntilSettled(locks.checkHealth())
  expect(health).toMatchObject({ ok: false, error: { code } })
})

test('a check overtakes the backlog of an overloaded client', async () => {
  const { time, locks } = createWorld({ maxInFlight: 4, plan: () => ({ replyMs: 100 }) })
  const names = Array.from({ length: 200 }, (_, index) => `name-${index}`)
  const leases = Promise.all(names.map((name) => locks.acquire(name)))
  expect(await time.runUntilSettled(locks.checkHealth())).toMatchObject({ ok: true })
  for (const lease of await time.runUntilSettled(leases)) void lease.release()
  expect(await time.runUntilSettled(locks.checkHealth())).toMatchObject({ ok: true })
})

test('a closed client is unhealthy, and sends nothing', async () => {
  const { locks, calls } = createWorld()
  await locks.close()
  expect(await locks.checkHealth()).toMatchObject({ ok: false, error: { code: 'CLOSED' } })
  expect(calls).not.toContain('inspect')
})

test('invalid options are rejected', async () => {
  const { locks } = createWorld()
  await expect(locks.checkHealth({ timeout: 0 })).rejects.toThrow('timeout is 0')
  await expect(locks.checkHealth({ wait: 1 } as never)).rejects.toThrow("unknown option 'wait'")
})
