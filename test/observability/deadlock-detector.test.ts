/** Callers that wait for each other get a warning that names the locks. */
import { expect, test } from 'vitest'
import type { Semaphore } from '../../src/index.ts'
import type { Process } from '../core/helpers.ts'
import { warnings, world } from '../core/helpers.ts'

/** Hold `outer`, and a moment later ask for `inner`. */
function nest(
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

const circles: [string, (string | string[])[][]][] = [
  [
    'two that take the same locks in another order',
    [
      ['a', 'b'],
      ['b', 'a'],
    ],
  ],
  [
    'a set, and code that takes its names one by one',
    [
      ['0', ['a', 'b']],
      ['b', 'a'],
    ],
  ],
  [
    'three in a circle',
    [
      ['a', 'b'],
      ['b', 'c'],
      ['c', 'a'],
    ],
  ],
]

test.each(circles)('%s are warned', async (_, pairs) => {
  const warned = warnings()
  const { time, process } = world()
  for (const [outer, inner] of pairs) nest(process(), outer!, inner!)
  await time.advance(6000)
  expect(warned.length).toBeGreaterThan(0)
  for (const each of warned)
    expect(each).toMatch(
      /^HOLDFAST_DEADLOCK: "[abc]" is held by a client that is waiting for "[0abc]", which you hold/,
    )
})

test('a long wait alone is no deadlock', async () => {
  const warned = warnings()
  const { time, other, process } = world()
  await other.locks.acquire('busy')
  nest(process(), 'a', 'busy')
  nest(process(), 'b', 'a')
  await time.advance(12_000)
  expect(warned.map((each) => each.split(':')[0])).toEqual([
    'HOLDFAST_SLOW_ACQUIRE',
    'HOLDFAST_SLOW_ACQUIRE',
  ])
})

test('who waits for a permit is warned when all holders wait for it, because another one could give a permit back', async () => {
  for (const permits of [1, 2]) {
    const warned = warnings()
    const { time, other, process } = world()
    const [one, two] = [process(), process()]
    const gpu = ({ locks }: Process): Semaphore => locks.semaphore('gpu', permits)
    if (permits === 2) await gpu(other).acquire()
    void gpu(one).run(() => one.locks.acquire('a'))
    void two.locks.run('a', () => gpu(two).acquire())
    await time.advance(12_000)
    expect(
      warned.some((each) => each.includes('"gpu" is held by a client that is waiting for "a"')),
    ).toBe(permits === 1)
  }
})
