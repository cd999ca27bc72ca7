/** A signal that was read before an event loop stall reports the expiry before any timer fires. */

import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { describe, expect, onTestFinished, test } from 'vitest'
import type { Locks } from '../../../src/index.ts'
import { DAILY } from '../../harness/helpers/jobs.ts'
import { createWorld } from '../../harness/helpers/world.ts'

const EXPIRED = { code: 'LEASE_LOST', reason: 'expired' }

/** On Node.js 26, `AbortSignal.any` reads a signal's internal state instead of its properties. */
const CAN_DERIVE_DUE_ABORT = AbortSignal.any([
  Object.defineProperty(new AbortController().signal, 'aborted', { value: true }),
]).aborted

/** Each acquires a lock, and returns the signal that the application would save. */
const SOURCES: Record<string, (locks: Locks) => Promise<AbortSignal>> = {
  'a lease': async (locks) => (await locks.acquire('a')).signal,
  'a multi-lease': async (locks) => (await locks.acquire(['a', 'b'])).signal,
  'a term': async (locks) => (await locks.election('a').acquire()).signal,
  'a job': (locks) =>
    new Promise((resolve) => {
      const job = locks.job('a', DAILY, ({ signal }) => (resolve(signal), once(signal, 'abort')))
      // The run fails when its lease is lost.
      job.run().catch(() => {})
    }),
}

describe.each(Object.entries(SOURCES))('the signal of %s', (_, acquire) => {
  async function setUp() {
    const { time, locks } = createWorld({ ttl: '30s' })
    return { time, signal: await time.runUntilSettled(acquire(locks)) }
  }

  test('is a native signal that is not aborted until the deadline', async () => {
    const { time, signal } = await setUp()
    time.block(26_000)
    signal.throwIfAborted()
    expect([signal.aborted, signal.reason]).toEqual([false, undefined])
    expect(Object.getPrototypeOf(signal)).toBe(AbortSignal.prototype)
  })

  test('reports a passed deadline, and calls its listeners later with the same reason', async () => {
    const { time, signal } = await setUp()
    const derived = AbortSignal.any([signal])
    const reasons: unknown[] = []
    signal.addEventListener('abort', () => reasons.push(signal.reason))
    time.block(27_001)
    const { aborted, reason } = signal
    expect({ aborted, reason }).toMatchObject({ aborted: true, reason: EXPIRED })
    expect(() => signal.throwIfAborted()).toThrow(reason)
    if (CAN_DERIVE_DUE_ABORT) expect(AbortSignal.any([signal]).reason).toBe(reason)
    expect(reasons).toEqual([])
    await time.advance(1000)
    expect(reasons).toHaveLength(1)
    expect(reasons[0]).toBe(reason)
    expect(derived.reason).toBe(reason)
  })

  test('keeps fetch from sending its request', async () => {
    const paths: unknown[] = []
    const server = createServer(({ url }, response) => (paths.push(url), response.end()))
    onTestFinished(() => void server.close())
    await once(server.listen(0, '127.0.0.1'), 'listening')
    const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
    const { time, signal } = await setUp()
    await fetch(`${origin}/before`, { method: 'POST', signal })
    time.block(27_001)
    await expect(fetch(`${origin}/after`, { method: 'POST', signal })).rejects.toMatchObject(
      EXPIRED,
    )
    expect(paths).toEqual(['/before'])
  })
})

test('the signal of a released lease does not abort at its former deadline', async () => {
  const { time, locks, peer } = createWorld()
  const [released, removed] = [await locks.acquire('a'), await locks.acquire('b')]
  const signals = [released.signal, removed.signal]
  const removal = peer.locks.admin.forceRelease('b', removed.fencingToken)
  expect(await Promise.all([released.release(), removed.release()])).toEqual(['released', 'lost'])
  await removal
  time.block(60_000)
  expect(signals.map(({ aborted }) => aborted)).toEqual([false, false])
})

test.each([
  ['a lease', (locks: Locks) => locks.acquire('a')],
  ['a multi-lease', (locks: Locks) => locks.acquire(['a', 'b'])],
])(
  'AbortSignal.any reports a passed deadline if the signal of %s is read again',
  async (_, acquire) => {
    const { time, locks } = createWorld({ ttl: '30s' })
    const lease = await time.runUntilSettled<{ signal: AbortSignal }>(acquire(locks))
    expect(lease.signal.aborted).toBe(false)
    time.block(27_001)
    expect(AbortSignal.any([lease.signal]).reason).toMatchObject(EXPIRED)
  },
)
