import { describe, expect, test } from 'vitest'
import type { KeyRange } from '../../../../src/backends/etcd/grpc/rpc.ts'
import { KeyLayout } from '../../../../src/backends/etcd/queue/keys.ts'
import { MAX_CAPACITY } from '../../../../src/contract.ts'

const NAMES = [
  'lock:a',
  'lock:a/b',
  'lock:a%2Fb',
  'election:a',
  'semaphore:%',
  'election:ü 漢 🔒',
  'lock:../w/x',
  'lock:a0',
  'x',
]

function contains({ key: first, rangeEnd }: KeyRange, key: Buffer): boolean {
  return Buffer.compare(key, first) >= 0 && Buffer.compare(key, rangeEnd) < 0
}

describe.each(NAMES)('%s', (name) => {
  const layout = new KeyLayout()
  const getKey = (keyName: string, isReader = false): Buffer =>
    layout.getRequestKey(keyName, 'f00', {
      weight: isReader ? 1 : MAX_CAPACITY,
      capacity: MAX_CAPACITY,
    })

  test('is parsed from its keys', () => {
    expect(layout.parseName(getKey(name))).toBe(name)
    expect(layout.parseName(getKey(name, true))).toBe(name)
  })

  test('has a range that contains its keys, and those of no other name', () => {
    for (const otherName of NAMES)
      expect(contains(layout.getQueueRange(name), getKey(otherName))).toBe(otherName === name)
  })

  test('is listed for each of its prefixes', () => {
    const letters = Array.from(name)
    for (let length = 0; length <= letters.length; length += 1) {
      const ranges = layout.getListRanges(letters.slice(0, length).join(''))
      expect(ranges.some((range) => contains(range, getKey(name)))).toBe(true)
    }
  })

  test('has ranges for all of its keys except those of readers', () => {
    const isNonReader = (key: Buffer): boolean =>
      layout.getNonReaderRanges(name).some((range) => contains(range, key))
    const path = layout.getQueueRange(name).key.toString()
    const foreignKeys = ['', '694d7c3f', 'holdfast', 'x/holdfast-read-1', 'zzz', 'ü'].map(
      (suffix) => Buffer.from(path + suffix),
    )
    expect([getKey(name), ...foreignKeys].filter((key) => !isNonReader(key))).toEqual([])
    expect(isNonReader(getKey(name, true))).toBe(false)
  })
})

test('the ranges of other capacities contain exactly the keys with another capacity', () => {
  const layout = new KeyLayout()
  const capacities = [1, 10, 100, 11, 2, MAX_CAPACITY]
  for (const ownCapacity of capacities) {
    const ranges = layout.getOtherCapacityRanges('semaphore:a', ownCapacity)
    const matching = capacities.filter((capacity) => {
      const key = layout.getRequestKey('semaphore:a', '0f', { weight: 1, capacity })
      return ranges.some((range) => contains(range, key))
    })
    expect(matching).toEqual(capacities.filter((capacity) => capacity !== ownCapacity))
  }
})

describe('with custom prefixes', () => {
  const layout = new KeyLayout({ lockPrefix: '/locks/', electionPrefix: '/elections/' })

  test("locks and elections have the keys of etcd's recipe, and semaphores stay private", () => {
    const keys = ['lock:deploy', 'election:cron', 'semaphore:api'].map((name) =>
      layout.getRequestKey(name, '1', { weight: 1, capacity: 5 }).toString(),
    )
    expect(keys).toEqual([
      '/locks/deploy/holdfast-1',
      '/elections/cron/holdfast-1',
      'holdfast/queue/semaphore:api/holdfast-capacity-5-weight-1-1',
    ])
  })

  test.each([
    ['/locks/deploy/694d7c3f', 'lock:deploy'],
    ['/locks/deploy/api/694d7c3f', 'lock:deploy'],
    ['/locks/50%25/694d7c3f', 'lock:50%25'],
    ['/locks/README', undefined],
    ['/locks//694d7c3f', undefined],
    ['/data/deploy/1', undefined],
  ])('the key %s belongs to %s', (key, name) => {
    expect(layout.parseName(Buffer.from(key))).toBe(name)
  })

  test.each(['lock:a/b', 'lock:50%', 'election:a/b'])('%s is rejected', (name) => {
    expect(() => layout.checkName(name)).toThrow(
      expect.objectContaining({ code: 'INVALID_CONFIG' }),
    )
    expect(() => new KeyLayout().checkName(name)).not.toThrow()
  })

  test('only the kind with a custom prefix has restricted names', () => {
    for (const name of ['semaphore:a/b', 'election:a/b', 'release-request:lock:a/b'])
      expect(() => new KeyLayout({ lockPrefix: '/locks/' }).checkName(name)).not.toThrow()
  })
})
