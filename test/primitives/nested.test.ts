/** Code under a lock that asks for another one, or for the same one. */
import { EventEmitter } from 'node:events'
import { expect, test, vi } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import { connect } from '../../src/index.ts'
import { collectWarnings, createWorld } from '../core/helpers.ts'

test('code that waits for itself gets a warning that shows the call', async () => {
  const warned = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
  const { time, locks } = createWorld()
  const nested = locks.run('a', () =>
    locks.run('b', async () => locks.acquire('a', { wait: '1m' })),
  )
  await expect(time.runUntilSettled(nested)).rejects.toMatchObject({ code: 'WAIT_TIMEOUT' })
  expect(warned.mock.calls).toMatchObject([
    [
      expect.stringMatching(
        /^"a" is held by the code that encloses this call.* pass the lease .* find it there with locks\.current\(\)\.$/,
      ),
      {
        code: 'HOLDFAST_SELF_DEADLOCK',
        detail: expect.stringContaining('nested.test.ts') as string,
      },
    ],
  ])
  warned.mockRestore()
})

test('code that holds a name learns at once that it is not free, if it does not wait', async () => {
  const { locks } = createWorld()
  await locks.run('a', async () => {
    expect(await locks.tryAcquire('a')).toBeUndefined()
    await expect(locks.acquire('a', { wait: 0 })).rejects.toMatchObject({ code: 'LOCK_HELD' })
    expect(await locks.tryAcquire(['0', 'a'])).toBeUndefined()
  })
})

test('once the lease is released, the same code may ask anew', async () => {
  const { locks } = createWorld()
  await locks.run('a', async (lease) => {
    await lease.release()
    expect(locks.current()).toBeUndefined()
    await locks.run('a', () => {})
  })
})

test('a listener that nobody awaits gets what the function around it holds, when that has ended', async () => {
  const { time, locks, runtime } = createWorld()
  const warned = collectWarnings()
  const bus = new EventEmitter()
  const done: string[] = []
  bus.on('saved', () => void locks.run('a', () => done.push('listener')))
  const save = (ms: number) =>
    locks.run('a', async () => {
      bus.emit('saved')
      await new Promise<void>((resolve) => runtime.after(ms, resolve))
      done.push('function')
    })
  await time.runUntilSettled(save(1000))
  await time.flush()
  expect([done, warned]).toEqual([['function', 'listener'], []])
})

test('a name that is taken again through another connection brings a warning, if both lead to one queue', async () => {
  const warned = collectWarnings()
  const { time, locks, peer, runtime } = createWorld()
  const stranger = connect(memoryBackend({ clocks: runtime }), { runtime })
  await stranger.acquire('a')
  await time.advance(1000)
  const asked = locks.run('a', async () => {
    await stranger.acquire('a', { wait: '1m' }).catch(() => {})
    expect(warned).toEqual([expect.stringContaining('HOLDFAST_SLOW_ACQUIRE')])
    await peer.locks.run('a', { wait: '1m' }, () => {})
  })
  await expect(time.runUntilSettled(asked)).rejects.toMatchObject({ code: 'WAIT_TIMEOUT' })
  expect(warned.slice(1)).toEqual([expect.stringContaining('HOLDFAST_SELF_DEADLOCK')])
})

test('the same through another copy of the package', async () => {
  const warned = collectWarnings()
  const { time, locks, sharedBackend, runtime } = createWorld()
  vi.resetModules()
  const copy = (await import('../../src/index.ts')).connect(sharedBackend, { runtime })
  const asked = locks.run('a', () => copy.run('a', { wait: '1m' }, () => {}))
  await expect(time.runUntilSettled(asked)).rejects.toMatchObject({ code: 'WAIT_TIMEOUT' })
  expect(warned).toEqual([expect.stringContaining('HOLDFAST_SELF_DEADLOCK')])
})

test('runs that set off the next one are forgotten when they are over', async () => {
  const { time, locks, runtime } = createWorld()
  const readings: number[] = []
  let reads = 0
  const { monotonicMs } = runtime
  runtime.monotonicMs = function (this: typeof runtime) {
    reads += 1
    return monotonicMs.call(this)
  }
  const next = async (): Promise<void> => {
    reads = 0
    const lease = await locks.acquire('a')
    readings.push(reads)
    await lease.release()
    if (readings.length < 20) await locks.run('a', () => void runtime.after(10, () => void next()))
  }
  await next()
  await time.advance(1000)
  // If ended leases were still remembered, each would cost another reading of the clock.
  expect(readings).toHaveLength(20)
  expect(readings.at(-1)).toBe(readings[1])
})

test('a hundred calls that wait for the code around them bring one warning', async () => {
  const warned = collectWarnings()
  const { time, locks } = createWorld()
  const nested = locks.run('a', () =>
    Promise.allSettled(Array.from({ length: 100 }, () => locks.acquire('a', { wait: '1m' }))),
  )
  await time.runUntilSettled(nested)
  expect(warned).toEqual([expect.stringContaining('HOLDFAST_SELF_DEADLOCK')])
})

test('a reader that wants to write waits for itself', async () => {
  const { time, locks } = createWorld()
  const lock = locks.readWriteLock('a')
  await lock.readLock().run(async () => {
    const writing = lock.writeLock().acquire({ wait: '1s' })
    await expect(time.runUntilSettled(writing)).rejects.toMatchObject({ code: 'WAIT_TIMEOUT' })
  })
})

test('a listener does not run under the lock of the code that causes the event', async () => {
  const { time, locks } = createWorld()
  const stranger = await locks.acquire('other', { maxHold: '5s' })
  const seen: unknown[] = []
  stranger.on('lost', () => seen.push(locks.current()))
  await locks.run('a', async () => {
    // The code that sets the timer determines the async context in which all later deadlines run.
    await locks.acquire('b', { ttl: '300ms' })
    await time.advance(6000)
  })
  expect(seen).toEqual([undefined])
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
