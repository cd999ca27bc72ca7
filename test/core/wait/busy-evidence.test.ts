/** What the replies to one caller of a name prove to the other callers in the same client. */
import { describe, expect, test } from 'vitest'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import { BackendError } from '../../../src/errors.ts'
import type { Locks } from '../../../src/index.ts'
import { connect } from '../../../src/index.ts'
import { sleepFor } from '../../../src/runtime/runtime.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'
import { getQueueName } from '../../../src/util/command.ts'
import { interceptCommands } from '../../harness/helpers/commands.ts'
import { trackOutcome } from '../../harness/helpers/world.ts'
import type { SlowServer } from '../slow-server.ts'
import { createSlowServer } from '../slow-server.ts'

const BUSY = { settled: true, value: undefined }

/** Starts more waiters than the client has slots on the server. */
function crowd(locks: Locks): void {
  for (let count = 0; count < 40; count += 1) trackOutcome(locks.acquire('a', { wait: '1h' }))
}

test('a waiter that was queued before an outage does not show that the lock is busy', async () => {
  const server = createSlowServer(0)
  const { time, locks, peer } = server
  await time.runUntilSettled(peer.acquire('a'))
  trackOutcome(locks.acquire('a', { wait: '1h' }))
  await time.advance(100)
  server.getDelayMs = () => Infinity
  await time.advance(20_000)
  const trying = time.runUntilSettled(locks.tryAcquire('a', { wait: '1s' }))
  await expect(trying).rejects.toMatchObject({ code: 'UNAVAILABLE' })
})

test('a slow grant does not show that the lock is busy', async () => {
  const server = createSlowServer(0)
  const semaphore = server.locks.semaphore('a', 100)
  server.getDelayMs = () => 1200
  trackOutcome(semaphore.acquire({ ttl: 2200, wait: '1m' }))
  await server.time.advance(1300)
  expect(await server.time.runUntilSettled(semaphore.tryAcquire({ wait: '1s' }))).toBeDefined()
})

describe('a caller whose wait ends while it renews a slow grant', () => {
  /** The grant arrives after 1.2 s, and the reply to its renewal would take as long again. */
  async function acquireSlowly(server: SlowServer, meanwhile: () => Promise<void>) {
    server.getDelayMs = () => 1200
    const acquiring = server.locks.acquire('a', { ttl: 2200, wait: 1500 })
    const code = acquiring.catch((error: { code: string }) => error.code)
    await meanwhile()
    return server.time.runUntilSettled(code)
  }

  /** Starts another caller in the same client, which gets its reply at once. */
  async function join(server: SlowServer, afterMs: number): Promise<void> {
    await server.time.advance(afterMs)
    server.getDelayMs = ({ op }) => (op === 'acquire' ? 0 : 1200)
    trackOutcome(server.locks.acquire('a', { wait: '1m' }))
    await server.time.advance(1)
  }

  test('does not take a caller that waits behind it for evidence', async () => {
    const server = createSlowServer(0)
    expect(await acquireSlowly(server, () => join(server, 1250))).toBe('UNAVAILABLE')
  })

  test('keeps the evidence from before its grant', async () => {
    const server = createSlowServer(0)
    const lease = await server.time.runUntilSettled(server.peer.acquire('a'))
    const code = await acquireSlowly(server, async () => {
      const controller = new AbortController()
      await server.time.advance(100)
      server.getDelayMs = () => 0
      trackOutcome(server.locks.acquire('a', { wait: '1m', signal: controller.signal }))
      await server.time.advance(100)
      controller.abort()
      await server.time.runUntilSettled(lease.release())
      await server.time.advance(100)
      server.getDelayMs = () => 1200
    })
    expect(code).toBe('LOCK_BUSY')
  })
})

test.each([
  { when: 'after', ageMs: 100, code: 'LOCK_BUSY' },
  { when: 'before', ageMs: 500, code: 'UNAVAILABLE' },
])(
  'a caller whose slow grant has expired gets $code for contention $when its next request',
  async ({ ageMs, code }) => {
    const server = createSlowServer(0)
    // The grant arrives after 0.6 s, and has expired when its renewal is confirmed, after 1.7 s.
    const delaysMs = [600, 1100]
    server.getDelayMs = () => delaysMs.shift() ?? 2000
    const caller = trackOutcome(server.locks.acquire('a', { ttl: 1000, wait: 2500 }))
    await server.time.advance(2000)
    expect(server.log.filter(({ command }) => command.op === 'acquire')).toHaveLength(2)
    server.emit({ type: 'contention', name: getQueueName(server.log[0]!.command), ageMs })
    await server.time.advance(1000)
    expect(caller.error).toMatchObject({ code })
  },
)

test('the callers behind an abandoned request are no evidence for its next attempt', async () => {
  const time = simulatedTime()
  const runtime = time.runtime()
  let sentCount = 0
  const backend = interceptCommands(memoryBackend({ clocks: time.runtime() }), {
    // The first request is stored, and the second waits for it. The first is resent, and then
    // replaced because it is detached. The reply to its replacement comes too late.
    async acquire(_, deliver) {
      const index = sentCount++
      const result = await deliver()
      await sleepFor(runtime, [10, 0, 10][index] ?? 10_000)
      if (index === 0) throw new BackendError('UNAVAILABLE', 'the connection was reset')
      return result
    },
  })
  const locks = connect({ ...backend, resetConnections() {} }, { runtime })
  const first = locks
    .acquire('a', { detached: true, ttl: '1m', wait: '1s' })
    .catch((error: unknown) => error)
  const controller = new AbortController()
  locks.acquire('a', { signal: controller.signal }).catch(() => {})
  await time.advance(5)
  controller.abort()
  expect(await time.runUntilSettled(first)).toMatchObject({ code: 'UNAVAILABLE' })
})

describe('a caller whose request was stored, and whose reply was lost', () => {
  /** Returns the error of that caller, behind which the server has queued a second one. */
  async function loseReply({ resendMs, isHeld }: { resendMs: number; isHeld: boolean }) {
    const time = simulatedTime()
    const runtime = time.runtime()
    const server = memoryBackend({ clocks: time.runtime() })
    if (isHeld) await time.runUntilSettled(connect(server, { runtime }).acquire('a'))
    const delaysMs = [10, 0, resendMs]
    let sentCount = 0
    const backend = interceptCommands(server, {
      async acquire(_, deliver) {
        const index = sentCount++
        const result = await deliver()
        await sleepFor(runtime, delaysMs[index] ?? 0)
        if (index === 0) throw new BackendError('UNAVAILABLE', 'the connection was reset')
        return result
      },
    })
    const locks = connect({ ...backend, resetConnections() {} }, { runtime })
    const first = trackOutcome(locks.acquire('a', { wait: '1s' }))
    await time.advance(5)
    trackOutcome(locks.acquire('a', { wait: '1m' }))
    await time.advance(1500)
    return first.error
  }

  test('does not take a caller that waits behind it for evidence', async () => {
    const error = await loseReply({ resendMs: 3000, isHeld: false })
    expect(error).toMatchObject({ code: 'UNAVAILABLE' })
  })

  test('gets LOCK_BUSY if the reply to its resent command queues it', async () => {
    expect(await loseReply({ resendMs: 10, isHeld: true })).toMatchObject({ code: 'LOCK_BUSY' })
  })
})

test('a short try in the local queue ends with the first answer to an earlier caller', async () => {
  const server = createSlowServer(0)
  const { time, locks, peer } = server
  await time.runUntilSettled(peer.acquire('a'))
  server.getDelayMs = () => 300
  crowd(locks)
  const outcome = trackOutcome(locks.tryAcquire('a', { wait: '100ms' }))
  await time.advance(299)
  expect(outcome.settled).toBe(false)
  await time.advance(2)
  expect(outcome).toEqual(BUSY)
})

describe('a late report of contention', () => {
  /** The server hears of the lock 200 ms before the call, and the report takes 50 ms after it. */
  async function reportLate(server: SlowServer, call: () => Promise<unknown>) {
    const earlier = trackOutcome(server.locks.acquire('a', { wait: 400 }))
    await server.time.advance(200)
    const later = trackOutcome(call())
    await server.time.advance(50)
    const name = getQueueName(server.log[0]!.command)
    server.emit({ type: 'contention', name, ageMs: 250 })
    await server.time.advance(2000)
    return { earlier, later }
  }

  test('counts only for the callers that were there when its request was sent', async () => {
    const server = createSlowServer(0)
    server.getDelayMs = () => 1000
    const { earlier, later } = await reportLate(server, () =>
      server.locks.acquire('a', { wait: 400 }),
    )
    expect(earlier.error).toMatchObject({ code: 'LOCK_BUSY' })
    expect(later.error).toMatchObject({ code: 'UNAVAILABLE' })
  })

  test('does not end a later try in the local queue', async () => {
    const server = createSlowServer(0, { waiterSlotsPerName: 1 })
    server.getDelayMs = () => 450
    const { later } = await reportLate(server, () => server.locks.tryAcquire('a', { wait: 10 }))
    expect(later).toMatchObject({ value: { name: 'a' } })
  })
})

test('a hung shard does not hide that a lock on another shard is busy', async () => {
  const server = createSlowServer(0)
  const { time, locks, peer } = server
  server.getShard = (name) => (name.includes('hung') ? 'hung' : 'healthy')
  server.getDelayMs = (command) => (getQueueName(command).includes('hung') ? Infinity : 1)
  await time.runUntilSettled(peer.acquire('a'))
  crowd(locks)
  const outcomes = []
  for (let index = 0; index < 40; index += 1) {
    await time.advance(500)
    trackOutcome(locks.tryAcquire(`hung:${index}`))
    outcomes.push(trackOutcome(locks.tryAcquire('a')))
  }
  await time.advance(10)
  expect(outcomes).toEqual(outcomes.map(() => BUSY))
})
