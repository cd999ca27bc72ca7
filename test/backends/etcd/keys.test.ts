import { expect, test } from 'vitest'
import type { KeyRange, EtcdPlace } from '../../../src/backends/etcd/keys.ts'
import {
  encode,
  holdersOf,
  keyOf,
  keysFrom,
  keysOf,
  nameOf,
  placeOf,
} from '../../../src/backends/etcd/keys.ts'

const NAMES = [
  'lock:a',
  'lock:a/b',
  'lock:a%2Fb',
  'permits:%',
  'election:ü 漢 🔒',
  'lock:../w/x',
  'lock:a0',
  'x',
]
const id = 'dG9rZW4tb2YtYW4tZW50cn'

function lies(key: Buffer, { key: first, rangeEnd }: KeyRange): boolean {
  return Buffer.compare(key, first) >= 0 && Buffer.compare(key, rangeEnd) < 0
}

test.each(NAMES)('%s is read from its keys', (name) => {
  expect(nameOf(keyOf({ name, ownerToken: id }))).toBe(name)
})

test.each(NAMES)('the keys of %s lie in its range, and no others do', (name) => {
  for (const other of NAMES)
    expect(lies(keyOf({ name: other, ownerToken: id }), keysOf(name))).toBe(other === name)
})

test.each(NAMES)('a search for the beginning of %s finds its keys', (name) => {
  const letters = Array.from(name)
  for (let length = 0; length <= letters.length; length += 1)
    expect(lies(keyOf({ name, ownerToken: id }), keysFrom(letters.slice(0, length).join('')))).toBe(
      true,
    )
})

function place(value: Buffer): EtcdPlace {
  return placeOf({
    key: Buffer.from('k'),
    createRevision: 5,
    modRevision: 6,
    version: 1,
    value,
    lease: 7n,
  })
}

const entry = (weight: number, capacity: number): EtcdPlace =>
  place(encode({ ownerToken: id, weight, capacity, keptMs: 1000, joinedAt: 0 }))

test('as many hold as fit, from the front', () => {
  const [one, two] = [entry(1, 3), entry(2, 3)]
  expect(holdersOf([])).toEqual([])
  expect(holdersOf([two, one, one])).toHaveLength(2)
  expect(holdersOf([two, two, one])).toHaveLength(1)
})

test('an entry of another version is refused', () => {
  expect(() => place(Buffer.from('{"holdfast":2}'))).toThrow(
    expect.objectContaining({ code: 'INCOMPATIBLE_VERSION' }),
  )
})
