import { expect, test } from 'vitest'
import { trackOutcome, collectWarnings, createWorld } from './helpers.ts'

/** A promise that resolves when the test calls `end`. */
function work(): { readonly done: Promise<void>; end(): void } {
  let end = (): void => {}
  const done = new Promise<void>((resolve) => (end = resolve))
  return { done, end }
}

test('close releases a name only when its function has ended, and renews it until then', async () => {
  const { time, locks, isFree } = createWorld()
  const { done, end } = work()
  const job = trackOutcome(
    locks.run('job', { ttl: '3s' }, async (lease) => {
      await done
      // The function may still save its work.
      lease.assertHeld()
      await lease.renew()
      return (lease.signal.reason as Error).name
    }),
  )
  await time.flush()
  const closing = trackOutcome(locks.close())
  await time.advance(4500)
  expect([closing.settled, await isFree('job')]).toEqual([false, false])
  end()
  await time.flush()
  expect(job.value).toBe('ClosedError')
  expect([closing.settled, await isFree('job')]).toEqual([true, true])
})

test('a function that outlives the grace keeps its name until the lease expires, and a warning says so', async () => {
  const warned = collectWarnings()
  const { time, locks, isFree } = createWorld()
  const { done, end } = work()
  const job = trackOutcome(locks.run('job', { ttl: '30s' }, () => done))
  await time.flush()
  await time.runUntilSettled(locks.close())
  expect(time.now).toBeLessThan(5100)
  expect(warned).toEqual([
    expect.stringContaining(
      'HOLDFAST_GRACE_PERIOD_EXCEEDED: the function under "job" is still running',
    ),
  ])
  await time.advance(20_000)
  expect(await isFree('job')).toBe(false)
  await time.advance(15_000)
  expect(await isFree('job')).toBe(true)
  end()
  await time.flush()
  expect(job.error).toMatchObject({ code: 'LEASE_LOST', reason: 'closed' })
})

test('close does not wait for the function that calls it, but for the others', async () => {
  const { time, locks, isFree } = createWorld()
  const { done, end } = work()
  void locks.run('other', () => done)
  const closer = trackOutcome(
    locks.run('closer', async () => {
      await locks.close()
      return isFree('closer')
    }),
  )
  await time.flush()
  expect(closer.settled).toBe(false)
  end()
  await time.flush()
  expect(closer.value).toBe(false)
  expect(await isFree('closer')).toBe(true)
})

test('the turn of an election keeps its term while the locks are closed, and then the loop ends', async () => {
  const { time, locks, peer } = createWorld()
  const { done, end } = work()
  const leading = trackOutcome(
    (async () => {
      for await (const term of locks.elect('leader')) {
        await done
        term.assertHeld()
      }
    })(),
  )
  await time.flush()
  const next = trackOutcome(peer.locks.election('leader').acquire())
  void locks.close()
  await time.advance(1000)
  expect(next.settled).toBe(false)
  end()
  await time.flush()
  expect(leading.error).toBeUndefined()
  expect(next.value?.state).toBe('held')
})
