/** Work that continues after its lease was lost gets LEASE_LOST from every use of the lock. */

import { AsyncLocalStorage } from 'node:async_hooks'
import { inspect } from 'node:util'
import { expect, test } from 'vitest'
import type { Locks } from '../../src/index.ts'
import { createWorld, type Process, trackOutcome } from '../harness/helpers/world.ts'

const LOST = { code: 'LEASE_LOST', reason: 'force-released' }

/** Force-releases the holder of `name`, and lets its client receive the event. */
async function forceReleaseHolder(
  operator: Process,
  name: string,
  kind: 'lock' | 'semaphore' = 'lock',
): Promise<void> {
  const [holder] = (await operator.locks.admin.inspect(name, { kind }))!.holders
  await operator.locks.admin.forceRelease(name, holder!.fencingToken, { kind })
  await new Promise((resolve) => setImmediate(resolve))
}

const CHECKS: [string, (locks: Locks) => unknown][] = [
  ['asks for the current lease', (locks) => locks.current()?.assertHeld()],
  ['takes the lock again', (locks) => locks.run('a', () => {})],
  ['tries to take it', (locks) => locks.tryAcquire('a')],
  ['only wants to read', (locks) => locks.readWriteLock('a').readLock().acquire()],
  ['takes it with another name', (locks) => locks.acquire(['0', 'a'])],
  ['takes another name first', (locks) => locks.run('b', () => locks.current()?.assertHeld())],
]

test.each(CHECKS)('a function that %s after a loss gets LEASE_LOST', async (_, check) => {
  const { locks, peer, isFree } = createWorld()
  const running = locks.run('a', async () => {
    await forceReleaseHolder(peer, 'a')
    await expect((async () => check(locks))()).rejects.toMatchObject(LOST)
    return 'done'
  })
  await expect(running).rejects.toMatchObject(LOST)
  for (const name of ['0', 'a', 'b']) expect(await isFree(name)).toBe(true)
})

test('a function that acquires a permit again after a loss gets LEASE_LOST', async () => {
  const { locks, peer } = createWorld()
  const gpus = locks.semaphore('gpu', 2)
  const running = gpus.run(async () => {
    await forceReleaseHolder(peer, 'gpu', 'semaphore')
    await expect(gpus.run(() => {})).rejects.toMatchObject(LOST)
  })
  await expect(running).rejects.toMatchObject(LOST)
})

test('the second of two concurrent writes gets the loss, although the first has ended the function', async () => {
  const { locks, peer } = createWorld()
  let second: Promise<unknown> | undefined
  const write = async () => locks.current()?.assertHeld()
  const running = locks.run('a', async () => {
    await forceReleaseHolder(peer, 'a')
    second = new Promise((resolve) => setTimeout(resolve, 20)).then(write)
    second.catch(() => {})
    await write()
  })
  await expect(running).rejects.toMatchObject(LOST)
  await expect(second).rejects.toMatchObject(LOST)
})

test('a timer of a function that has lost its lease may begin the next run, and nothing is left of the last one', async () => {
  const { time, locks, peer, runtime } = createWorld()
  const isCurrentByRun: unknown[] = []
  const runNext = async (): Promise<void> => {
    await locks.run('a', async (lease) => {
      isCurrentByRun.push(locks.current() === lease)
      runtime.after(1000, () => void runNext().catch(() => {}))
      await peer.locks.admin.forceRelease('a', lease.fencingToken)
      await time.flush()
      expect(lease.state).toBe('lost')
    })
  }
  await expect(runNext()).rejects.toMatchObject(LOST)
  await time.advance(3500)
  expect(isCurrentByRun).toEqual([true, true, true, true])
})

test('after the loss of one name of a multi-lock, its function cannot acquire another one again', async () => {
  const { locks, peer, isFree } = createWorld()
  const running = locks.run(['a', 'b'], async (multiLease) => {
    await forceReleaseHolder(peer, 'a')
    await expect(locks.tryAcquire('b')).rejects.toMatchObject({ ...LOST, lockName: 'a' })
    expect(locks.current()).toBe(multiLease)
  })
  await expect(running).rejects.toMatchObject(LOST)
  expect([await isFree('a'), await isFree('b')]).toEqual([true, true])
})

test('a listener for the loss runs under the lost lease, too', async () => {
  const { locks, peer } = createWorld()
  const saves: ReturnType<typeof trackOutcome>[] = []
  const save = (): void => void saves.push(trackOutcome(locks.run('a', () => 'saved')))
  const running = locks.run('a', async (lease) => {
    lease.signal.addEventListener('abort', save)
    lease.on('lost', save)
    await forceReleaseHolder(peer, 'a')
  })
  await expect(running).rejects.toMatchObject(LOST)
  expect(saves).toMatchObject([{ error: LOST }, { error: LOST }])
})

test('a listener runs in the async context of its own request, whichever code causes the event', async () => {
  const { time, peer, locks } = createWorld()
  const user = new AsyncLocalStorage<string>()
  const events: string[] = []
  const record = (event: string) => () => events.push(`${event}: ${user.getStore()}`)
  const asBob = user.run('bob', async () => {
    const lease = await locks.acquire('b')
    lease.on('release-requested', record('asked'))
    await locks.run(['c', 'd'], async (multiLease) => {
      const closed = new Promise((resolve) => {
        multiLease.signal.addEventListener('abort', resolve)
      })
      multiLease.signal.addEventListener('abort', record('closed'))
      await closed
    })
  })
  await time.flush()
  const releaseRequest = peer.locks.admin.requestRelease('b', { wait: '1s' })
  await time.advance(2000)
  expect(await releaseRequest).toBe(false)
  const closing = user.run('carol', () => locks.close())
  await time.runUntilSettled(Promise.all([asBob, closing]))
  expect(events).toEqual(['asked: bob', 'closed: bob'])
})

test.for([['a'], ['a', 'b']])(
  'the loss of %j carries the result of the function',
  async (names) => {
    const { time, locks, peer } = createWorld()
    const order = { card: 'secret' }
    const run = locks.run(names, async ({ fencingTokens }) => {
      await peer.locks.admin.forceRelease('a', fencingTokens.get('a')!)
      return order
    })
    const error = await time.runUntilSettled(run).catch((thrown: unknown) => thrown)
    expect(error).toMatchObject({ code: 'LEASE_LOST', lockName: 'a', hasResult: true })
    expect(error).toHaveProperty('message', expect.stringContaining('The function had returned'))
    expect(error).toHaveProperty('result', order)
    expect(JSON.stringify(error) + inspect(error)).not.toContain('secret')
  },
)

test('the loss has no result if the function did not return', async () => {
  const { time, locks } = createWorld()
  const run = locks.run('a', { maxHold: '1s' }, () => new Promise(() => {}))
  await expect(time.runUntilSettled(run)).rejects.toMatchObject({ hasResult: false })
})

test('the result of a nested run is not reported as that of the enclosing one', async () => {
  const { time, locks, peer } = createWorld()
  const inner = (): Promise<boolean> =>
    locks.run('b', ({ fencingToken }) => peer.locks.admin.forceRelease('b', fencingToken))
  await expect(time.runUntilSettled(locks.run('a', inner))).rejects.toMatchObject({
    lockName: 'b',
    hasResult: false,
  })
})
