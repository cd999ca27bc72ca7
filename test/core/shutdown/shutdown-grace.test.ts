import { expect, test } from 'vitest'
import { trackOutcome, collectWarnings, createWorld } from '../../harness/helpers/world.ts'

/** Returns a promise that resolves when the test calls `resolve`. */
function createDeferred(): { readonly promise: Promise<void>; resolve(): void } {
  let settle = (): void => {}
  const promise = new Promise<void>((resolve) => (settle = resolve))
  return { promise, resolve: settle }
}

test('close releases a name only when its function has ended, and renews it until then', async () => {
  const { time, locks, isFree } = createWorld()
  const { promise, resolve } = createDeferred()
  const job = trackOutcome(
    locks.run('job', { ttl: '3s' }, async (lease) => {
      await promise
      // The function may still save its work.
      lease.assertHeld()
      await lease.renew()
      return (lease.signal.reason as { code: string }).code
    }),
  )
  await time.flush()
  const closing = trackOutcome(locks.close())
  await time.advance(4500)
  expect([closing.settled, await isFree('job')]).toEqual([false, false])
  resolve()
  await time.flush()
  expect(job.value).toBe('CLOSED')
  expect([closing.settled, await isFree('job')]).toEqual([true, true])
})

test('a function that outlives the grace keeps its name until the lease expires, and a warning says so', async () => {
  const warnings = collectWarnings()
  const { time, locks, isFree } = createWorld()
  const { promise, resolve } = createDeferred()
  const job = trackOutcome(locks.run('job', { ttl: '30s' }, () => promise))
  await time.flush()
  await time.runUntilSettled(locks.close())
  expect(time.now).toBeLessThan(5100)
  expect(warnings).toEqual([
    expect.stringContaining(
      'HOLDFAST_GRACE_PERIOD_EXCEEDED: the function under "job" is still running',
    ),
  ])
  await time.advance(20_000)
  expect(await isFree('job')).toBe(false)
  await time.advance(15_000)
  expect(await isFree('job')).toBe(true)
  resolve()
  await time.flush()
  expect(job.error).toMatchObject({ code: 'LEASE_LOST', reason: 'closed' })
})

test('close does not wait for the function that calls it, but for the others', async () => {
  const { time, locks, isFree } = createWorld()
  const { promise, resolve } = createDeferred()
  void locks.run('other', () => promise)
  const closer = trackOutcome(
    locks.run('closer', async () => {
      await locks.close()
      return isFree('closer')
    }),
  )
  await time.flush()
  expect(closer.settled).toBe(false)
  resolve()
  await time.flush()
  expect(closer.value).toBe(false)
  expect(await isFree('closer')).toBe(true)
})

test('a leader keeps its term during close() until its callback ends, and then the campaign ends', async () => {
  const { time, locks, peer } = createWorld()
  const { promise, resolve } = createDeferred()
  const errors: unknown[] = []
  const candidate = locks.election('leader').campaign({
    async onStartedLeading(term) {
      await promise
      term.assertHeld()
    },
    onError: (error) => errors.push(error),
  })
  const leading = trackOutcome(candidate.done)
  await time.flush()
  const next = trackOutcome(peer.locks.election('leader').acquire())
  void locks.close()
  await time.advance(1000)
  expect(next.settled).toBe(false)
  resolve()
  await time.flush()
  expect([leading.settled, leading.error, errors]).toEqual([true, undefined, []])
  expect(next.value?.state).toBe('held')
})
