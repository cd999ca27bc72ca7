import { expect, test, vi } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import type { Backend, Command } from '../../src/contract.ts'
import { BackendError } from '../../src/errors/errors.ts'
import { simulatedTime } from '../../src/testing/simulated.ts'
import { connect } from '../harness/connect.ts'
import { trackOutcome, createWorld } from '../harness/helpers/world.ts'

const HANG = { lose: 'request', silent: true } as const
const HEALTHY = { latencyMs: expect.any(Number) }
const FULL = new BackendError('STORE_FULL', 'the disk is full')

test('a check reports its latency, and acquires a trial lock at most once in 30 s', async () => {
  const { time, locks, calls } = createWorld({ plan: () => ({ requestMs: 10, replyMs: 20 }) })
  await time.runUntilSettled(locks.ping())
  expect(calls).toEqual(['inspect', 'acquire', 'release'])
  const health = await time.runUntilSettled(locks.ping())
  expect(health).toEqual({ latencyMs: expect.closeTo(30, 0) })
  for (let second = 0; second < 100; second += 1) {
    void Promise.all([locks.ping(), locks.ping()])
    await time.advance(1000)
  }
  const writes = calls.filter((op) => op !== 'inspect')
  expect(writes).toEqual(Array.from({ length: 4 }, () => ['acquire', 'release']).flat())
})

test('a fault that only a write reveals is found within 30 s, and its end at once', async () => {
  let isFull = false
  const { time, locks } = createWorld({
    plan: (op) => (isFull && op === 'acquire' ? { fail: FULL } : undefined),
  })
  const check = (): Promise<unknown> => time.runUntilSettled(locks.ping())
  expect(await check()).toEqual(HEALTHY)
  isFull = true
  await time.advance(30_001)
  await expect(check()).rejects.toBe(FULL)
  await expect(check()).rejects.toBe(FULL)
  isFull = false
  expect(await check()).toEqual(HEALTHY)
})

test('each check asks for the role, and does not write to a server that is read-only', async () => {
  const time = simulatedTime()
  const runtime = time.runtime()
  const readOnly = new BackendError('UNAVAILABLE', 'this server is a replica')
  let isReadOnly = true
  const backend = Object.assign(memoryBackend({ clocks: runtime }), {
    checkWritable: () => (isReadOnly ? Promise.reject(readOnly) : Promise.resolve()),
  })
  const execute = vi.spyOn(backend, 'execute')
  const locks = connect(backend, { runtime })
  const check = (): Promise<unknown> => time.runUntilSettled(locks.ping())
  await expect(check()).rejects.toBe(readOnly)
  expect(execute.mock.calls).toMatchObject([[[{ op: 'inspect' }]]])
  isReadOnly = false
  expect(await check()).toEqual(HEALTHY)
  isReadOnly = true
  await expect(check()).rejects.toBe(readOnly)
})

test('a write that hangs is named, and its retries repeat one request', async () => {
  const ownerTokens = new Set<string>()
  let isStuck = true
  const { time, locks } = createWorld({
    plan: (op) => (isStuck && op === 'acquire' ? { lose: 'reply', silent: true } : undefined),
    wrap: (backend) => ({
      ...backend,
      execute(commands) {
        for (const command of commands as readonly Command[])
          if (command.op === 'acquire') ownerTokens.add(command.request.ownerToken)
        return backend.execute(commands)
      },
    }),
  })
  for (let count = 0; count < 20; count += 1)
    await expect(time.runUntilSettled(locks.ping())).rejects.toThrow(
      'did not confirm a write within 1.0 s',
    )
  isStuck = false
  expect(await time.runUntilSettled(locks.ping({ timeout: '6s' }))).toEqual(HEALTHY)
  expect(ownerTokens.size).toBe(1)
})

test('a check that is shorter than the backend needs to fail reports the last error', async () => {
  const fail = new BackendError('UNAVAILABLE', 'no leader')
  const slowFailure = (backend: Backend): Backend => ({
    ...backend,
    execute: (commands) =>
      commands.map(() => new Promise((_, reject) => runtime.after(1500, () => reject(fail)))),
  })
  const { time, locks, runtime } = createWorld({ wrap: slowFailure })
  await expect(time.runUntilSettled(locks.ping())).rejects.toThrow('did not respond')
  await time.advance(10_000)
  await expect(time.runUntilSettled(locks.ping())).rejects.toThrow('the last error was: no leader')
})

test('diagnose reports an error whenever a check fails', async () => {
  const { time, locks } = createWorld({
    plan: (op) => (op === 'acquire' ? { fail: FULL } : undefined),
  })
  expect(await time.runUntilSettled(locks.admin.diagnose())).toContainEqual({
    severity: 'error',
    check: 'health',
    message: FULL.message,
  })
})

test('each check of a hanging server ends at its own timeout', async () => {
  const { time, locks } = createWorld({ plan: () => HANG })
  const short = trackOutcome(locks.ping())
  const long = trackOutcome(locks.ping({ timeout: '8s' }))
  await time.advance(999)
  expect(short.settled).toBe(false)
  await time.advance(2)
  expect(short.error).toMatchObject({ code: 'UNAVAILABLE' })
  await time.advance(6998)
  expect(long.settled).toBe(false)
  await time.advance(2)
  expect(long.error).toMatchObject({ message: expect.stringContaining('within 8.0 s') })
})

test('a reply that arrives after its timeout leads to no further command', async () => {
  const { time, locks, calls } = createWorld({ plan: () => ({ replyMs: 6000 }) })
  trackOutcome(locks.ping())
  await time.advance(20_000)
  expect(calls).toEqual(['inspect'])
})

test('checks during an outage share a read, and succeed after it', async () => {
  let isDown = true
  const { time, locks, calls } = createWorld({ plan: () => (isDown ? HANG : undefined) })
  for (let count = 0; count < 140; count += 1) {
    trackOutcome(locks.ping())
    await time.advance(100)
  }
  // One for each request timeout of 5 s.
  expect(calls).toHaveLength(3)
  isDown = false
  const health = await time.runUntilSettled(locks.ping({ timeout: '2s' }))
  expect(health).toEqual(HEALTHY)
})

test.for([
  [new BackendError('PERMISSION_DENIED', 'wrong password'), 'PERMISSION_DENIED'],
  [new Error('socket hang up'), 'UNAVAILABLE'],
] as const)('an error of the backend rejects the check: %s', async ([fail, code]) => {
  const { time, locks } = createWorld({ plan: () => ({ fail }) })
  await expect(time.runUntilSettled(locks.ping())).rejects.toMatchObject({ code })
})

test('a check overtakes the backlog of an overloaded client', async () => {
  const { time, locks } = createWorld({
    ttl: '30s',
    maxInFlight: 4,
    plan: () => ({ replyMs: 100 }),
  })
  const names = Array.from({ length: 200 }, (_, index) => `name-${index}`)
  const leases = Promise.all(names.map((name) => locks.acquire(name)))
  expect(await time.runUntilSettled(locks.ping())).toEqual(HEALTHY)
  for (const lease of await time.runUntilSettled(leases)) void lease.release()
  expect(await time.runUntilSettled(locks.ping())).toEqual(HEALTHY)
})

test('a closed client is unhealthy, and sends nothing', async () => {
  const { locks, calls } = createWorld()
  await locks.close()
  await expect(locks.ping()).rejects.toMatchObject({ code: 'CLOSED' })
  expect(calls).not.toContain('inspect')
})

test('invalid options are rejected', async () => {
  const { locks } = createWorld()
  await expect(locks.ping({ timeout: 0 })).rejects.toThrow('timeout is 0')
  await expect(locks.ping({ wait: 1 } as never)).rejects.toThrow("unknown option 'wait'")
})
