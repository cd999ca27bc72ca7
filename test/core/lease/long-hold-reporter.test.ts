/** The default `maxHold`, and the warning of a long hold, in simulated time. */

import { AsyncLocalStorage } from 'node:async_hooks'
import { describe, expect, test } from 'vitest'
import { connect, type Locks } from '../../../src/index.ts'
import {
  collectWarnings,
  createWorld,
  type ProcessOptions,
  trackOutcome,
} from '../../harness/helpers/world.ts'

const MINUTE_MS = 60_000
const hang = (): Promise<never> => new Promise(() => {})

function setUp(options?: ProcessOptions) {
  const warnings = collectWarnings()
  const readLongHolds = (): string[] => warnings.filter((line) => line.includes('LONG_HOLD'))
  return { ...createWorld(options), readLongHolds }
}

describe.each<[string, (locks: Locks) => Promise<unknown>]>([
  ['a lock', (locks) => locks.run('a', hang)],
  ['a mutex with other defaults', (locks) => locks.mutex('a', { ttl: '9s' }).tryRun(hang)],
  ['a read lock', (locks) => locks.readWriteLock('a').readLock().run(hang)],
  ['a multi-lock', (locks) => locks.run(['a', 'b', 'c', 'd', 'e'], hang)],
  ['a semaphore', (locks) => locks.semaphore('a', 2).run(hang)],
])('%s whose function hangs', (_, hold) => {
  test('is reported once, after a minute, and stays held', async () => {
    const { locks, time, readLongHolds } = setUp()
    const run = trackOutcome(hold(locks))
    await time.advance(MINUTE_MS)
    expect(readLongHolds()).toEqual([])
    await time.advance(5000)
    const report = /"a" has been held .* function hang has not returned.*maxHold.*Infinity/
    expect(readLongHolds()).toEqual([expect.stringMatching(report)])
    await time.advance(30 * MINUTE_MS)
    expect([readLongHolds().length, run.settled]).toEqual([1, false])
  })

  test("ends at the client's maxHold, which only its rejection reports", async () => {
    const { locks, time, readLongHolds } = setUp({ maxHold: '2m' })
    const run = trackOutcome(hold(locks))
    await time.advance(3 * MINUTE_MS)
    expect(run.error).toMatchObject({ reason: 'max-hold' })
    expect([await Array.fromAsync(locks.admin.list()), readLongHolds()]).toEqual([[], []])
  })
})

describe.each<[string, (locks: Locks) => unknown]>([
  ['a declared hold', (locks) => locks.run('a', { maxHold: Infinity }, hang)],
  ['a declared mutex', (locks) => locks.mutex('a', { maxHold: Infinity }).acquire()],
  ['a campaign', (locks) => locks.election('a').campaign({ onStartedLeading() {} })],
  ['a term', (locks) => locks.election('a').acquire()],
  ['a job', (locks) => locks.job('a', { cron: '@daily' }, hang).run()],
  ['a detached lease', (locks) => locks.acquire('a', { detached: true, ttl: '1h' })],
])('%s', (_, hold) => {
  test.each([undefined, '10s'] as const)(
    "is neither ended nor reported if the client's maxHold is %s",
    async (maxHold) => {
      const { locks, time, readLongHolds } = setUp({ maxHold })
      hold(locks)
      await time.advance(5 * MINUTE_MS)
      const [{ holders } = { holders: [] }] = await Array.fromAsync(locks.admin.list())
      expect(holders).toMatchObject([{ heldMs: 5 * MINUTE_MS, owner: { maxHoldMs: null } }])
      expect(readLongHolds()).toEqual([])
    },
  )
})

test.each([0, -1, 'soon', null])('connect refuses a maxHold of %s', (maxHold) => {
  expect(() => connect('memory:', { maxHold: maxHold as never })).toThrow(/maxHold/)
})

test("the warning has the label and the caller's context, but no source and no stack", async () => {
  const requestId = new AsyncLocalStorage<number>()
  const lines: string[] = []
  const warn = (line: string) => lines.push(`${requestId.getStore()} ${line}`)
  const { locks, time } = setUp({ logger: { warn, debug() {} } })
  void requestId.run(7, () => locks.run('a', { label: 'pay' }, () => hang().then(() => 'secret')))
  await time.advance(2 * MINUTE_MS)
  expect(lines).toEqual([expect.stringMatching(/^7 .*"a" \(pay\) .*NODE_DEBUG=holdfast\.$/)])
  expect(lines[0]).not.toContain('secret')
})

test('500 hung calls give one line an hour, and do not hide other code', async () => {
  const { locks, time, readLongHolds } = setUp({ ttl: '3m' })
  for (let id = 0; id < 500; id += 1)
    void locks.run(`${id.toString(36)}tenant:sync`, { label: `request ${id}` }, () => hang())
  await time.advance(10 * MINUTE_MS)
  expect(readLongHolds()).toHaveLength(1)
  void locks.run('order:other', hang)
  await Promise.all([locks.acquire('cart-1'), locks.acquire('cart-2'), locks.acquire('migrate')])
  await time.advance(10 * MINUTE_MS)
  expect(readLongHolds()).toHaveLength(4)
  await time.advance(45 * MINUTE_MS)
  expect(readLongHolds()).toHaveLength(5)
})

test('the warning costs no request', async () => {
  const [reported, declared] = [setUp(), setUp({ maxHold: Infinity })]
  for (const { locks, time } of [reported, declared]) {
    await locks.acquire('a')
    await time.advance(2 * MINUTE_MS)
  }
  expect(reported.calls).toEqual(declared.calls)
})

test('a multi-lock is not reported for the time that it waits', async () => {
  const { locks, peer, time, readLongHolds } = setUp()
  const blocker = await peer.locks.acquire('b', { maxHold: Infinity })
  void locks.run(['a', 'b'], hang)
  await time.advance(5 * MINUTE_MS)
  await blocker.release()
  await time.advance(MINUTE_MS)
  expect(readLongHolds()).toEqual([])
  await time.advance(5000)
  expect(readLongHolds()).toHaveLength(1)
})

test('each name of a multi-lock stores its maxHold, so its last lease does not look overdue', async () => {
  const { locks, time } = setUp()
  await time.runUntilSettled(locks.acquire(['a', 'b', 'c', 'd'], { maxHold: '30s' }))
  const statuses = await Array.fromAsync(locks.admin.list())
  expect(statuses.map(({ holders }) => holders[0]?.owner.maxHoldMs)).toEqual(Array(4).fill(30_000))
})

test('with local files, only a logger gets the warning', async () => {
  const { createProcess, time, readLongHolds } = setUp()
  const lines: string[] = []
  for (const logger of [undefined, { warn: (line: string) => lines.push(line), debug() {} }]) {
    const { locks } = createProcess({ logger, wrap: (backend) => ({ ...backend, kind: 'file' }) })
    await locks.readWriteLock('a').readLock().acquire()
  }
  await time.advance(2 * MINUTE_MS)
  expect([readLongHolds(), lines]).toEqual([[], [expect.stringContaining('LONG_HOLD')]])
})

test('a caller that times out behind a long hold is not told to try again', async () => {
  const { locks, peer, time } = setUp()
  void peer.locks.run('a', hang)
  const timeOut = () => time.runUntilSettled(locks.acquire('a', { wait: '40s' }))
  await expect(timeOut()).rejects.toThrow('Try again')
  await expect(timeOut()).rejects.toThrow(/held for 1m \d+s, so its holder may hang/)
})
