/** Callers that wait for each other get a warning that names the locks. */

import { expect, test } from 'vitest'
import type { Locks, Semaphore } from '../../src/index.ts'
import { TIMED_OUT } from '../harness/helpers/busy-errors.ts'
import { collectWarnings, createWorld, type Process } from '../harness/helpers/world.ts'

/** Holds `outer`, and acquires `inner` a moment later. */
function acquireNested(
  { locks, runtime }: Process,
  outer: string | string[],
  inner: string | string[],
): void {
  const work = async (): Promise<void> => {
    await new Promise<void>((resolve) => runtime.after(10, resolve))
    await locks.acquire(inner as string)
  }
  locks.run(outer as string, work).catch(() => {})
}

const CYCLES: [string, (string | string[])[][]][] = [
  [
    'two that take the same locks in another order',
    [
      ['a', 'b'],
      ['b', 'a'],
    ],
  ],
  [
    'a multi-lock, and code that takes its names one by one',
    [
      ['0', ['a', 'b']],
      ['b', 'a'],
    ],
  ],
  [
    'three in a cycle',
    [
      ['a', 'b'],
      ['b', 'c'],
      ['c', 'a'],
    ],
  ],
]

test.each(CYCLES)('%s are warned', async (_, pairs) => {
  const warnings = collectWarnings()
  const { time, createProcess } = createWorld()
  for (const [outer, inner] of pairs) acquireNested(createProcess(), outer!, inner!)
  await time.advance(6000)
  expect(warnings.length).toBeGreaterThan(0)
  for (const warning of warnings)
    expect(warning).toMatch(
      /^HOLDFAST_DEADLOCK: "[abc]" is held by a client that is waiting for "[0abc]", which you hold/,
    )
})

test('a long wait alone is no deadlock', async () => {
  const warnings = collectWarnings()
  const { time, peer, createProcess } = createWorld()
  await peer.locks.acquire('busy')
  acquireNested(createProcess(), 'a', 'busy')
  acquireNested(createProcess(), 'b', 'a')
  await time.advance(12_000)
  expect(warnings.map((warning) => warning.split(':')[0])).toEqual([
    'HOLDFAST_SLOW_ACQUIRE',
    'HOLDFAST_SLOW_ACQUIRE',
  ])
})

test('a waiter for a permit is warned only if all holders wait for it, because any other holder could release one', async () => {
  for (const permits of [1, 2]) {
    const warnings = collectWarnings()
    const { time, peer, createProcess } = createWorld()
    const [first, second] = [createProcess(), createProcess()]
    const getGpuSemaphore = ({ locks }: Process): Semaphore => locks.semaphore('gpu', permits)
    if (permits === 2) await getGpuSemaphore(peer).acquire()
    void getGpuSemaphore(first).run(() => first.locks.acquire('a'))
    void second.locks.run('a', () => getGpuSemaphore(second).acquire())
    await time.advance(12_000)
    expect(
      warnings.some((warning) =>
        warning.includes('"gpu" is held by a client that is waiting for "a"'),
      ),
    ).toBe(permits === 1)
  }
})

const getSemaphore = (locks: Locks): Semaphore => locks.semaphore('a', 3)
const nestedCalls: [string, (locks: Locks, wait: number) => Promise<unknown>, RegExp][] = [
  [
    'a nested run',
    (locks, wait) => locks.run('a', () => locks.run('a', { wait }, () => {})),
    /self-deadlock.* not reentrant/,
  ],
  [
    'an upgrade of a read lock',
    (locks, wait) =>
      locks
        .readWriteLock('a')
        .readLock()
        .run(() => locks.acquire('a', { wait })),
    /self-deadlock.* read lock cannot be upgraded/,
  ],
  [
    'a request for more permits than are left',
    (locks, wait) =>
      getSemaphore(locks).run({ permits: 2 }, () =>
        getSemaphore(locks).acquire({ permits: 2, wait }),
      ),
    /self-deadlock.* all permits in one call/,
  ],
]

test.for(nestedCalls)(
  '%s gets fitting advice, however short its wait',
  async ([, call, advice]) => {
    const warnings = collectWarnings()
    const { time, locks } = createWorld()
    await expect(time.runUntilSettled(call(locks, 100))).rejects.toMatchObject({
      ...TIMED_OUT,
      isSelfDeadlock: true,
      message: expect.stringMatching(advice),
    })
    await expect(time.runUntilSettled(call(locks, 0))).rejects.toThrow(advice)
    await expect(time.runUntilSettled(call(locks, 10_000))).rejects.not.toThrow('Try again')
    expect(warnings).toEqual([expect.stringMatching(advice)])
  },
)

test('a timeout is no self-deadlock if other holders have the missing permits', async () => {
  const { time, locks, peer } = createWorld()
  await getSemaphore(peer.locks).acquire({ permits: 2 })
  const nested = getSemaphore(locks).run(() => getSemaphore(locks).acquire({ wait: 100 }))
  await expect(time.runUntilSettled(nested)).rejects.toMatchObject({ isSelfDeadlock: false })
})
