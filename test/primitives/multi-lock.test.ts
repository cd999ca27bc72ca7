import { expect, test } from 'vitest'
import { trackOutcome, createWorld } from '../core/helpers.ts'

test('several names are held together, in the order of their names', async () => {
  const { locks, isFree } = createWorld()
  const set = await locks.acquire(['b', 'a', 'c'])
  expect(set.names).toEqual(['a', 'b', 'c'])
  const fencingTokens = set.names.map((name) => set.fencingTokens.get(name)!)
  expect(fencingTokens).toEqual([...fencingTokens].sort((x, y) => (x < y ? -1 : 1)))
  for (const name of set.names) expect(await isFree(name)).toBe(false)
  set.assertHeld()
  await set.renew('1m')
  expect(set.remainingMs).toBeGreaterThan(50_000)
  expect(await set.release()).toBe('released')
  for (const name of set.names) expect(await isFree(name)).toBe(true)
})

test('those who take the same names in another order do not wait for each other', async () => {
  const { time, createProcess } = createWorld()
  let done = 0
  const runs = [
    ['a', 'b', 'c'],
    ['c', 'b', 'a'],
    ['b', 'c'],
    ['c', 'a'],
  ].flatMap((names) =>
    Array.from({ length: 5 }, () => createProcess().locks.run(names, () => void (done += 1))),
  )
  await time.runUntilSettled(Promise.all(runs), 10_000)
  expect(done).toBe(20)
})

test('one deadline holds for all of them, and what was held is given back', async () => {
  const { time, locks, peer, createProcess, isFree } = createWorld()
  const first = await peer.locks.acquire('a')
  await createProcess().locks.acquire('b')
  const waiting = trackOutcome(locks.acquire(['a', 'b'], { wait: '10s' }))
  await time.advance(6000)
  await first.release()
  await time.advance(3900)
  expect([waiting.settled, await isFree('a')]).toEqual([false, false])
  await time.advance(200)
  expect(waiting.error).toMatchObject({ code: 'WAIT_TIMEOUT', lockName: 'b' })
  expect(await isFree('a')).toBe(true)
})

test('a set says that somebody was in the way, also if nobody is when it is granted', async () => {
  const { locks, peer } = createWorld()
  const first = await peer.locks.acquire('b')
  const soon = locks.acquire(['a', 'b'])
  await Promise.resolve()
  await first.release()
  const set = await soon
  expect(set.waited).toBe(true)
})

test('the end of a wait is told at once, though the server is silent and cannot take the others back', async () => {
  let isSilent = false
  const { time, locks, peer } = createWorld({
    plan: () => (isSilent ? { lose: 'request', silent: true } : undefined),
  })
  await peer.locks.acquire('b')
  const controller = new AbortController()
  const waiting = [{ signal: controller.signal }, { wait: 1000 }].map((options, index) =>
    trackOutcome(locks.acquire([`a${index}`, 'b'], options)),
  )
  await time.advance(500)
  isSilent = true
  controller.abort('enough')
  await time.flush()
  expect(waiting.map(({ settled }) => settled)).toEqual([true, false])
  await time.advance(600)
  expect(waiting.map(({ settled }) => settled)).toEqual([true, true])
})

test('when one is lost while another is waited for, all are taken anew', async () => {
  let isLost = true
  const { time, locks, peer, createProcess } = createWorld({
    plan: (op, { name }) =>
      op === 'renew' && name.endsWith('a') && isLost ? { lose: 'request' } : undefined,
  })
  const last = await peer.locks.acquire('b')
  const waiting = trackOutcome(locks.acquire(['a', 'b']))
  await time.flush()
  const next = createProcess().locks.acquire('a')
  const between = await time.runUntilSettled(next)
  isLost = false
  await time.advance(20_000)
  expect(waiting.settled).toBe(false)
  // The lock starts again with the first name. While it waits for that, it has no place in the queue of the second.
  expect((await locks.inspect('a'))?.waiters).toHaveLength(1)
  expect((await locks.inspect('b'))?.waiters).toHaveLength(0)
  await last.release()
  await time.advance(10)
  expect(waiting.settled).toBe(false)
  await between.release()
  await time.advance(10)
  expect(waiting.value?.fencingTokens.get('a')).toBeGreaterThan(between.fencingToken)
  waiting.value?.assertHeld()
})

test('when one of them is lost, the set is', async () => {
  const { time, locks, peer } = createWorld()
  const set = await locks.acquire(['a', 'b'])
  await peer.locks.forceRelease('b', set.fencingTokens.get('b')!)
  await time.advance(11_000)
  expect(set.signal.aborted).toBe(true)
  expect(set.signal.reason).toMatchObject({ code: 'LEASE_LOST', lockName: 'b' })
  expect(() => set.assertHeld()).toThrow('"b"')
  expect(set.remainingMs).toBe(0)
  expect(await set.release()).toBe('lost')
})

test('one name in an array is a set of one', async () => {
  const { locks } = createWorld()
  const set = await locks.acquire(['a'])
  expect([set.names, set.waited, set.waitedMs]).toEqual([['a'], false, 0])
  await set[Symbol.asyncDispose]()
  expect(await locks.inspect('a')).toBeUndefined()
})

test.each(['request', 'reply'] as const)(
  'if the %s for the last name is lost, nothing is left of them',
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

/** The server goes away when it has granted `b`, so late that `a` needs a renewal. */
function awayAfterTheGrant(silent: boolean) {
  let isAway = false
  const place = createWorld({
    plan: (op, { name }) => {
      if (isAway) return { lose: 'request', silent }
      isAway = op === 'acquire' && name.endsWith('b')
      return isAway ? { replyMs: 2000 } : undefined
    },
  })
  return { ...place, comeBack: () => (isAway = false) }
}

test.each([undefined, '1m', 0] as const)(
  'an outage after the last grant is that of a holder, with wait: %s',
  async (wait) => {
    for (const silent of [false, true]) {
      const { time, locks, comeBack } = awayAfterTheGrant(silent)
      const set = await time.runUntilSettled(
        locks.acquire(['a', 'b'], wait === undefined ? {} : { wait }),
      )
      set.assertHeld()
      comeBack()
      await time.advance(60_000)
      set.assertHeld()
    }
  },
)

test('wait and signal also count after the last grant, while the server is silent', async () => {
  const controller = new AbortController()
  const [short, aborted] = [awayAfterTheGrant(true), awayAfterTheGrant(true)]
  const granted = trackOutcome(short.locks.acquire(['a', 'b'], { wait: '3s' }))
  const ended = trackOutcome(aborted.locks.acquire(['a', 'b'], { signal: controller.signal }))
  await short.time.advance(3100)
  await aborted.time.advance(3100)
  expect([granted.value?.names, ended.settled]).toEqual([['a', 'b'], false])
  controller.abort('enough')
  await aborted.time.flush()
  expect(ended.error).toBe('enough')
})
