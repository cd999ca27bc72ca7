import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { BackendError } from '../../src/errors/errors.ts'
import { subscribe } from '../../src/telemetry/subscribe.ts'
import { TIMED_OUT } from '../harness/helpers/busy-errors.ts'
import { interceptCommands } from '../harness/helpers/commands.ts'
import { collectWarnings, trackOutcome, createWorld } from '../harness/helpers/world.ts'

test('several names are held together, in the order of their names', async () => {
  const { locks, isFree } = createWorld()
  const multiLease = await locks.acquire(['b', 'a', 'c'])
  expect(multiLease.names).toEqual(['a', 'b', 'c'])
  const fencingTokens = multiLease.names.map((name) => multiLease.fencingTokens.get(name)!)
  expect(fencingTokens).toEqual([...fencingTokens].sort((x, y) => (x < y ? -1 : 1)))
  for (const name of multiLease.names) expect(await isFree(name)).toBe(false)
  multiLease.assertHeld()
  await multiLease.renew('1m')
  expect(multiLease.remainingMs).toBeGreaterThan(50_000)
  expect(await multiLease.release()).toBe('released')
  for (const name of multiLease.names) expect(await isFree(name)).toBe(true)
})

test('callers that list the same names in different orders do not deadlock', async () => {
  const { time, createProcess } = createWorld()
  let completedCount = 0
  const runs = [
    ['a', 'b', 'c'],
    ['c', 'b', 'a'],
    ['b', 'c'],
    ['c', 'a'],
  ].flatMap((names) =>
    Array.from({ length: 5 }, () =>
      createProcess().locks.run(names, () => void (completedCount += 1)),
    ),
  )
  await time.runUntilSettled(Promise.all(runs), 10_000)
  expect(completedCount).toBe(20)
})

test('one deadline applies to all names, and a timeout releases those that were granted', async () => {
  const { time, locks, peer, createProcess, isFree } = createWorld()
  const first = await peer.locks.acquire('a')
  await createProcess().locks.acquire('b')
  const waiting = trackOutcome(locks.acquire(['a', 'b'], { wait: '10s' }))
  await time.advance(6000)
  await first.release()
  await time.advance(3900)
  expect([waiting.settled, await isFree('a')]).toEqual([false, false])
  await time.advance(200)
  expect(waiting.error).toMatchObject({ ...TIMED_OUT, lockName: 'b' })
  expect(await isFree('a')).toBe(true)
})

test('a multi-lock reports that it waited, even if the name is free by the time of its grant', async () => {
  const { locks, peer } = createWorld()
  const first = await peer.locks.acquire('b')
  const acquiring = locks.acquire(['a', 'b'])
  await Promise.resolve()
  await first.release()
  const multiLease = await acquiring
  expect(multiLease.waited).toBe(true)
})

test('a wait ends on time, even if the server is unresponsive and cannot release the other names', async () => {
  let isUnresponsive = false
  const { time, locks, peer } = createWorld({
    plan: () => (isUnresponsive ? { lose: 'request', silent: true } : undefined),
  })
  await peer.locks.acquire('b')
  const controller = new AbortController()
  const waiting = [{ signal: controller.signal }, { wait: 1000 }].map((options, index) =>
    trackOutcome(locks.acquire([`a${index}`, 'b'], options)),
  )
  await time.advance(500)
  isUnresponsive = true
  controller.abort('enough')
  await time.flush()
  expect(waiting.map(({ settled }) => settled)).toEqual([true, false])
  await time.advance(600)
  expect(waiting.map(({ settled }) => settled)).toEqual([true, true])
})

test('if one name is lost during the wait for another, all are acquired again', async () => {
  let isLost = true
  const { time, locks, peer, createProcess } = createWorld({
    plan: (op, { name }) =>
      op === 'renew' && name.endsWith('a') && isLost ? { lose: 'request' } : undefined,
  })
  const last = await peer.locks.acquire('b')
  const waiting = trackOutcome(locks.acquire(['a', 'b']))
  await time.flush()
  const next = createProcess().locks.acquire('a')
  const interloper = await time.runUntilSettled(next)
  isLost = false
  await time.advance(20_000)
  expect(waiting.settled).toBe(false)
  // The lock starts again with the first name. While it waits for that, it has no place in the
  // queue of the second.
  expect((await locks.admin.inspect('a'))?.waiters).toHaveLength(1)
  expect((await locks.admin.inspect('b'))?.waiters).toHaveLength(0)
  await last.release()
  await time.advance(10)
  expect(waiting.settled).toBe(false)
  await interloper.release()
  await time.advance(10)
  expect(waiting.value?.fencingTokens.get('a')).toBeGreaterThan(interloper.fencingToken)
  waiting.value?.assertHeld()
})

test('if one name is lost, the multi-lock is lost', async () => {
  const { time, locks, peer } = createWorld()
  const multiLease = await locks.acquire(['a', 'b'])
  await peer.locks.admin.forceRelease('b', multiLease.fencingTokens.get('b')!)
  await time.advance(11_000)
  expect(multiLease.signal.aborted).toBe(true)
  expect(multiLease.signal.reason).toMatchObject({ code: 'LEASE_LOST', lockName: 'b' })
  expect(() => multiLease.assertHeld()).toThrow('"b"')
  expect(multiLease.remainingMs).toBe(0)
  expect(await multiLease.release()).toBe('lost')
})

test('checking a multi-lock reads the clock equally often for 2 and for 200 names', async () => {
  const countClockReads = async (count: number): Promise<number> => {
    const { time, locks, runtime } = createWorld()
    const names = Array.from({ length: count }, (_, index) => `row:${index}`)
    const lease = await time.runUntilSettled(locks.acquire(names))
    lease.signal.throwIfAborted()
    const readClock = vi.spyOn(runtime, 'monotonicMs')
    lease.signal.throwIfAborted()
    lease.assertHeld()
    expect(lease.signal.aborted).toBe(false)
    expect(lease.remainingMs).toBeGreaterThan(0)
    return readClock.mock.calls.length
  }
  expect(await countClockReads(200)).toBe(await countClockReads(2))
})

test('remainingMs follows renewals and the release', async () => {
  const { locks } = createWorld()
  const lease = await locks.acquire(['a', 'b', 'c'], { ttl: '30s' })
  expect(lease.remainingMs).toBeLessThan(30_000)
  await lease.renew('10m')
  expect(lease.remainingMs).toBeGreaterThan(300_000)
  void lease.release()
  expect(lease.remainingMs).toBe(0)
  expect(() => lease.assertHeld()).toThrow('was released')
})

test('a signal that is first read during a shutdown has aborted', async () => {
  const { time, locks } = createWorld()
  const isAborted = await time.runUntilSettled(
    locks.run(['a', 'b'], async (lease) => {
      void locks.close()
      await Promise.resolve()
      lease.assertHeld()
      return lease.signal.aborted
    }),
  )
  expect(isAborted).toBe(true)
})

describe.for(['a', 'b', 'c'])('if only the name %s of three', (faultyName) => {
  const names = ['a', 'b', 'c']

  /** Acquires all names on a server that then fails each renewal and release of the faulty one. */
  async function acquireWithOutage() {
    const fail = () => Promise.reject(new BackendError('UNAVAILABLE', 'the shard is down'))
    const { time, locks } = createWorld({
      wrap: (backend) =>
        interceptCommands(backend, {
          renew: ({ ref }, next) => (ref.name === `lock:${faultyName}` ? fail() : next()),
          release: ({ ref }, next) => (ref.name === `lock:${faultyName}` ? fail() : next()),
        }),
    })
    return { time, lease: await locks.acquire(names, { ttl: '30s' }) }
  }

  test('cannot be renewed, renew rejects, and the multi-lock ends with that name', async () => {
    const { time, lease } = await acquireWithOutage()
    const renewal = time.runUntilSettled(lease.renew('10m'))
    await expect(renewal).rejects.toMatchObject({ code: 'UNAVAILABLE' })
    lease.assertHeld()
    expect(lease.remainingMs).toBeLessThan(30_000)
    await time.advance(30_000)
    expect(lease.signal.aborted).toBe(true)
    expect(() => lease.assertHeld()).toThrow(`"${faultyName}"`)
  })

  test('expires during a stall, the next statement sees the abort', async () => {
    collectWarnings()
    const { time, lease } = await acquireWithOutage()
    const { signal } = lease
    // The other names are renewed meanwhile.
    await time.advance(15_000)
    time.block(lease.remainingMs - 1)
    expect([signal.aborted, lease.signal.aborted]).toEqual([false, false])
    time.block(2)
    for (const each of [signal, lease.signal])
      expect(() => each.throwIfAborted()).toThrow(`"${faultyName}"`)
    expect(() => lease.assertHeld()).toThrow(`"${faultyName}"`)
  })

  test('is lost, the first subscriber to learn of it sees the abort', async () => {
    collectWarnings()
    const { time, locks, peer } = createWorld()
    const lease = await locks.acquire(names)
    const states = [lease.signal.aborted]
    onTestFinished(subscribe('holdfast:lost', () => void states.push(lease.signal.aborted)))
    await peer.locks.admin.forceRelease(faultyName, lease.fencingTokens.get(faultyName)!)
    await time.advance(11_000)
    expect(states).toEqual([false, true])
  })

  test('cannot be released, the release is unconfirmed', async () => {
    const { time, lease } = await acquireWithOutage()
    expect(await time.runUntilSettled(lease.release())).toBe('unconfirmed')
  })

  test('is lost, renew and release report the loss', async () => {
    const { locks, peer } = createWorld()
    const lease = await locks.acquire(names)
    await peer.locks.admin.forceRelease(faultyName, lease.fencingTokens.get(faultyName)!)
    await expect(lease.renew()).rejects.toMatchObject({ code: 'LEASE_LOST' })
    expect(await lease.release()).toBe('lost')
  })
})

test('one name in an array is a multi-lock', async () => {
  const { locks } = createWorld()
  const multiLease = await locks.acquire(['a'])
  expect([multiLease.names, multiLease.waited, multiLease.waitedMs]).toEqual([['a'], false, 0])
  await multiLease[Symbol.asyncDispose]()
  expect(await locks.admin.inspect('a')).toBeUndefined()
})

test.each(['request', 'reply'] as const)(
  'if the %s for the last name is lost, no name stays locked',
  async (lose) => {
    const { time, locks, isFree } = createWorld({
      plan: (op, { name }) => (op === 'acquire' && name.endsWith('b') ? { lose } : undefined),
    })
    const failed = trackOutcome(locks.tryAcquire(['a', 'b']))
    await time.advance(20_000)
    expect(failed.error).toMatchObject({ code: 'UNAVAILABLE' })
    for (const name of ['a', 'b']) expect(await isFree(name)).toBe(true)
  },
)

/** The server becomes unavailable after it has granted `b`, so late that `a` needs a renewal. */
function createOutageAfterGrant(silent: boolean) {
  let isDown = false
  const world = createWorld({
    plan: (op, { name }) => {
      if (isDown) return { lose: 'request', silent }
      isDown = op === 'acquire' && name.endsWith('b')
      return isDown ? { replyMs: 2000 } : undefined
    },
  })
  return { ...world, recover: () => (isDown = false) }
}

test.each([undefined, '1m', 0] as const)(
  'an outage after the last grant does not fail the call, with wait: %s',
  async (wait) => {
    for (const silent of [false, true]) {
      const { time, locks, recover } = createOutageAfterGrant(silent)
      const multiLease = await time.runUntilSettled(
        locks.acquire(['a', 'b'], wait === undefined ? {} : { wait }),
      )
      multiLease.assertHeld()
      recover()
      await time.advance(60_000)
      multiLease.assertHeld()
    }
  },
)

test('wait and signal also count after the last grant, while the server is unresponsive', async () => {
  const controller = new AbortController()
  const [short, aborted] = [createOutageAfterGrant(true), createOutageAfterGrant(true)]
  const granted = trackOutcome(short.locks.acquire(['a', 'b'], { wait: '3s' }))
  const ended = trackOutcome(aborted.locks.acquire(['a', 'b'], { signal: controller.signal }))
  await short.time.advance(3100)
  await aborted.time.advance(3100)
  expect([granted.value?.names, ended.settled]).toEqual([['a', 'b'], false])
  controller.abort('enough')
  await aborted.time.flush()
  expect(ended.error).toBe('enough')
})

test('a repeated name is locked once', async () => {
  const { locks, isFree } = createWorld()
  expect(await locks.run(['b', 'a', 'b'], ({ names }) => names)).toEqual(['a', 'b'])
  const multiLease = await locks.tryAcquire(['a', 'a'])
  expect([multiLease?.names, await isFree('a')]).toEqual([['a'], false])
  expect(await multiLease?.release()).toBe('released')
  expect(await isFree('a')).toBe(true)
})

test('a list may have 10,000 names, and no more', async () => {
  const { locks } = createWorld()
  const names = Array.from({ length: 10_001 }, (_, index) => `name${index % 3}`)
  await expect(locks.acquire(names)).rejects.toMatchObject({
    code: 'INVALID_ARGUMENT',
    message: expect.stringContaining('the list has 10001 names; the limit is 10000'),
  })
  expect((await locks.acquire(names.slice(1))).names).toEqual(['name0', 'name1', 'name2'])
})
