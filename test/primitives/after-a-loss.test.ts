/** Work that goes on after its lease was lost must hear of that, however it asks. */
import { inspect } from 'node:util'
import { AsyncLocalStorage } from 'node:async_hooks'
import { expect, test } from 'vitest'
import type { Locks } from '../../src/index.ts'
import type { Process } from '../core/helpers.ts'
import { trackOutcome, createWorld } from '../core/helpers.ts'

const LOST = { code: 'LEASE_LOST', reason: 'force-released' }

/** An operator takes `name` away, and its holder hears of it. */
async function takeAway(
  operator: Process,
  name: string,
  kind: 'lock' | 'semaphore' = 'lock',
): Promise<void> {
  const [holder] = (await operator.locks.inspect(name, { kind }))!.holders
  await operator.locks.forceRelease(name, holder!.fencingToken, { kind })
  await new Promise((resolve) => setImmediate(resolve))
}

const checks: [string, (locks: Locks) => unknown][] = [
  ['asks for the current lease', (locks) => locks.current()?.assertHeld()],
  ['takes the lock again', (locks) => locks.run('a', () => {})],
  ['tries to take it', (locks) => locks.tryAcquire('a')],
  ['only wants to read', (locks) => locks.readWriteLock('a').readLock().acquire()],
  ['takes it with another name', (locks) => locks.acquire(['0', 'a'])],
  ['takes another name first', (locks) => locks.run('b', () => locks.current()?.assertHeld())],
]

test.each(checks)('a function that %s after a loss hears LEASE_LOST', async (_, check) => {
  const { locks, peer, isFree } = createWorld()
  const ran = locks.run('a', async () => {
    await takeAway(peer, 'a')
    await expect((async () => check(locks))()).rejects.toMatchObject(LOST)
    return 'done'
  })
  await expect(ran).rejects.toMatchObject(LOST)
  for (const name of ['0', 'a', 'b']) expect(await isFree(name)).toBe(true)
})

test('the same with the permits of a semaphore', async () => {
  const { locks, peer } = createWorld()
  const gpus = locks.semaphore('gpu', 2)
  const ran = gpus.run(async () => {
    await takeAway(peer, 'gpu', 'semaphore')
    await expect(gpus.run(() => {})).rejects.toMatchObject(LOST)
  })
  await expect(ran).rejects.toMatchObject(LOST)
})

test('of two writes at once, the second one hears of the loss, although the first one has ended the function', async () => {
  const { locks, peer } = createWorld()
  let second: Promise<unknown> | undefined
  const write = async () => locks.current()?.assertHeld()
  const ran = locks.run('a', async () => {
    await takeAway(peer, 'a')
    second = new Promise((resolve) => setTimeout(resolve, 20)).then(write)
    second.catch(() => {})
    await write()
  })
  await expect(ran).rejects.toMatchObject(LOST)
  await expect(second).rejects.toMatchObject(LOST)
})

test('a timer of a function that has lost its lease may begin the next run, and nothing is left of the last one', async () => {
  const { time, locks, peer, runtime } = createWorld()
  const seen: unknown[] = []
  const next = async (): Promise<void> => {
    await locks.run('a', async (lease) => {
      seen.push(locks.current() === lease)
      runtime.after(1000, () => void next().catch(() => {}))
      await peer.locks.forceRelease('a', lease.fencingToken)
      await time.flush()
      expect(lease.state).toBe('lost')
    })
  }
  await expect(next()).rejects.toMatchObject(LOST)
  await time.advance(3500)
  expect(seen).toEqual([true, true, true, true])
})

test('after the loss of one name of a set, nobody takes another one of them again', async () => {
  const { locks, peer, isFree } = createWorld()
  const ran = locks.run(['a', 'b'], async (set) => {
    await takeAway(peer, 'a')
    await expect(locks.tryAcquire('b')).rejects.toMatchObject({ ...LOST, lockName: 'a' })
    expect(locks.current()).toBe(set)
  })
  await expect(ran).rejects.toMatchObject(LOST)
  expect([await isFree('a'), await isFree('b')]).toEqual([true, true])
})

test('what a function wants to save when it hears of the loss is under the lost lease, too', async () => {
  const { locks, peer } = createWorld()
  const saves: ReturnType<typeof trackOutcome>[] = []
  const save = (): void => void saves.push(trackOutcome(locks.run('a', () => 'saved')))
  const ran = locks.run('a', async (lease) => {
    lease.signal.addEventListener('abort', save)
    lease.on('lost', save)
    await takeAway(peer, 'a')
  })
  await expect(ran).rejects.toMatchObject(LOST)
  expect(saves).toMatchObject([{ error: LOST }, { error: LOST }])
})

test('a listener runs as the request that it belongs to, whoever causes the event', async () => {
  const { time, peer, locks } = createWorld()
  const user = new AsyncLocalStorage<string>()
  const heard: string[] = []
  const note = (event: string) => () => heard.push(`${event}: ${user.getStore()}`)
  const asBob = user.run('bob', async () => {
    const lease = await locks.acquire('b')
    lease.on('release-requested', note('asked'))
    await locks.run(['c', 'd'], async (set) => {
      const closed = new Promise((resolve) => {
        set.signal.addEventListener('abort', resolve)
      })
      set.signal.addEventListener('abort', note('closed'))
      await closed
    })
  })
  await time.flush()
  const asking = peer.locks.requestRelease('b', { wait: '1s' })
  await time.advance(2000)
  expect(await asking).toBe(false)
  const closing = user.run('carol', () => locks.close())
  await time.runUntilSettled(Promise.all([asBob, closing]))
  expect(heard).toEqual(['asked: bob', 'closed: bob'])
})

test.for([['a'], ['a', 'b']])(
  'the loss of %j carries the result of the function',
  async (names) => {
    const { time, locks, peer } = createWorld()
    const order = { card: 'secret' }
    const run = locks.run(names, async ({ fencingTokens }) => {
      await peer.locks.forceRelease('a', fencingTokens.get('a')!)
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
    locks.run('b', ({ fencingToken }) => peer.locks.forceRelease('b', fencingToken))
  await expect(time.runUntilSettled(locks.run('a', inner))).rejects.toMatchObject({
    lockName: 'b',
    hasResult: false,
  })
})
