/** Code under a lock that acquires another lock, or the same one. */

import { EventEmitter } from 'node:events'
import { expect, test, vi } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import { connect } from '../../src/index.ts'
import { REFUSED, TIMED_OUT } from '../harness/helpers/busy-errors.ts'
import { collectWarnings, createWorld } from '../harness/helpers/world.ts'

test('code that waits for itself gets a warning that shows the call', async () => {
  const emitWarning = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
  const { time, locks } = createWorld()
  const nested = locks.run('a', () =>
    locks.run('b', async () => locks.acquire('a', { wait: '1m' })),
  )
  await expect(time.runUntilSettled(nested)).rejects.toMatchObject(TIMED_OUT)
  expect(emitWarning.mock.calls).toMatchObject([
    [
      expect.stringMatching(
        /^"a" is held by the code that encloses this call.* pass the lease to an inner function that does not lock\. If the call is not awaited, .* released\.$/,
      ),
      {
        code: 'HOLDFAST_SELF_DEADLOCK',
        detail: expect.stringContaining('nested.test.ts') as string,
      },
    ],
  ])
  emitWarning.mockRestore()
})

test('code that holds a name learns at once that it is not free, if it does not wait', async () => {
  const { locks } = createWorld()
  await locks.run('a', async () => {
    expect(await locks.tryAcquire('a')).toBeUndefined()
    await expect(locks.acquire('a', { wait: 0 })).rejects.toMatchObject(REFUSED)
    expect(await locks.tryAcquire(['0', 'a'])).toBeUndefined()
  })
})

test('once the lease is released, the same code may acquire it again', async () => {
  const { locks } = createWorld()
  await locks.run('a', async (lease) => {
    await lease.release()
    expect(locks.current()).toBeUndefined()
    await locks.run('a', () => {})
  })
})

test('a listener that is not awaited acquires the lock of the enclosing function after that has ended', async () => {
  const { time, locks, runtime } = createWorld()
  const warnings = collectWarnings()
  const bus = new EventEmitter()
  const order: string[] = []
  bus.on('saved', () => void locks.run('a', () => order.push('listener')))
  const save = (ms: number) =>
    locks.run('a', async () => {
      bus.emit('saved')
      await new Promise<void>((resolve) => runtime.after(ms, resolve))
      order.push('function')
    })
  await time.runUntilSettled(save(1000))
  await time.flush()
  expect([order, warnings]).toEqual([['function', 'listener'], []])
})

test('acquiring a held name through another client causes a warning, if both use the same queue', async () => {
  const warnings = collectWarnings()
  const { time, locks, peer, runtime } = createWorld({ maxHold: Infinity })
  const otherStore = connect(memoryBackend({ clocks: runtime }), { runtime })
  await otherStore.acquire('a', { maxHold: Infinity })
  await time.advance(1000)
  const nested = locks.run('a', async () => {
    const stopWaiting = new AbortController()
    runtime.after(60_000, () => stopWaiting.abort())
    await otherStore.acquire('a', { signal: stopWaiting.signal }).catch(() => {})
    expect(warnings).toEqual([expect.stringContaining('HOLDFAST_SLOW_ACQUIRE')])
    await peer.locks.run('a', { wait: '1m' }, () => {})
  })
  await expect(time.runUntilSettled(nested)).rejects.toMatchObject(TIMED_OUT)
  expect(warnings.slice(1)).toEqual([expect.stringContaining('HOLDFAST_SELF_DEADLOCK')])
})

test('acquiring a held name through another copy of the package causes a warning', async () => {
  const warnings = collectWarnings()
  const { time, locks, sharedBackend, runtime } = createWorld()
  vi.resetModules()
  const copy = (await import('../../src/index.ts')).connect(sharedBackend, { runtime })
  const nested = locks.run('a', () => copy.run('a', { wait: '1m' }, () => {}))
  await expect(time.runUntilSettled(nested)).rejects.toMatchObject(TIMED_OUT)
  expect(warnings).toEqual([expect.stringContaining('HOLDFAST_SELF_DEADLOCK')])
})

test('runs that schedule the next one are not retained after they have ended', async () => {
  const { time, locks, runtime } = createWorld()
  const clockReadCounts: number[] = []
  let clockReads = 0
  const { monotonicMs } = runtime
  runtime.monotonicMs = function (this: typeof runtime) {
    clockReads += 1
    return monotonicMs.call(this)
  }
  const runNext = async (): Promise<void> => {
    clockReads = 0
    const lease = await locks.acquire('a')
    clockReadCounts.push(clockReads)
    await lease.release()
    if (clockReadCounts.length < 20)
      await locks.run('a', () => void runtime.after(10, () => void runNext()))
  }
  await runNext()
  await time.advance(1000)
  // If ended leases were still remembered, each would cost another reading of the clock.
  expect(clockReadCounts).toHaveLength(20)
  expect(clockReadCounts.at(-1)).toBe(clockReadCounts[1])
})

test('a hundred calls that wait for their enclosing lock cause one warning', async () => {
  const warnings = collectWarnings()
  const { time, locks } = createWorld()
  const nested = locks.run('a', () =>
    Promise.allSettled(Array.from({ length: 100 }, () => locks.acquire('a', { wait: '1m' }))),
  )
  await time.runUntilSettled(nested)
  expect(warnings).toEqual([expect.stringContaining('HOLDFAST_SELF_DEADLOCK')])
})

test('a reader that wants to write waits for itself', async () => {
  const { time, locks } = createWorld()
  const lock = locks.readWriteLock('a')
  await lock.readLock().run(async () => {
    const writing = lock.writeLock().acquire({ wait: '1s' })
    await expect(time.runUntilSettled(writing)).rejects.toMatchObject(TIMED_OUT)
  })
})

test('a listener does not run under the lock of the code that causes the event', async () => {
  const { time, locks } = createWorld()
  const otherLease = await locks.acquire('other', { maxHold: '5s' })
  const currentLeases: unknown[] = []
  otherLease.on('lost', () => currentLeases.push(locks.current()))
  await locks.run('a', async () => {
    // The code that sets the timer determines the async context in which all later deadlines run.
    await locks.acquire('b', { ttl: '300ms' })
    await time.advance(6000)
  })
  expect(currentLeases).toEqual([undefined])
})

test('current is the innermost lease around the running code', async () => {
  const { locks, peer } = createWorld()
  expect(locks.current()).toBeUndefined()
  await locks.run('a', async (outer) => {
    expect(locks.current()).toBe(outer)
    expect(peer.locks.current()).toBeUndefined()
    await locks.run('b', async (inner) => expect(locks.current()).toBe(inner))
    expect(locks.current()).toBe(outer)
  })
})
