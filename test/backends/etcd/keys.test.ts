import { expect, test } from 'vitest'
import type { KeyRange, StoredRequest } from '../../../src/backends/etcd/keys.ts'
import {
  encodeRecord,
  selectHolders,
  getRequestKey,
  getPrefixRange,
  getQueueRange,
  parseLockName,
  parseStoredRequest,
} from '../../../src/backends/etcd/keys.ts'

const NAMES = [
  'lock:a',
  'lock:a/b',
  'lock:a%2Fb',
  'semaphore:%',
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
  expect(parseLockName(getRequestKey({ name, ownerToken: id }))).toBe(name)
})

test.each(NAMES)('the keys of %s lie in its range, and no others do', (name) => {
  for (const other of NAMES)
    expect(lies(getRequestKey({ name: other, ownerToken: id }), getQueueRange(name))).toBe(
      other === name,
    )
})

test.each(NAMES)('a search for the beginning of %s finds its keys', (name) => {
  const letters = Array.from(name)
  for (let length = 0; length <= letters.length; length += 1)
    expect(
      lies(
        getRequestKey({ name, ownerToken: id }),
        getPrefixRange(letters.slice(0, length).join('')),
      ),
    ).toBe(true)
})

function place(value: Buffer): StoredRequest {
  return parseStoredRequest({
    key: Buffer.from('k'),
    createRevision: 5,
    modRevision: 6,
    version: 1,
    value,
    lease: 7n,
  })
}

const entry = (weight: number, capacity: number): StoredRequest =>
  place(encodeRecord({ ownerToken: id, weight, capacity, leaseTtlMs: 1000, enqueuedAt: 0 }))

test('as many hold as fit, from the front', () => {
  const [one, two] = [entry(1, 3), entry(2, 3)]
  expect(selectHolders([])).toEqual([])
  expect(selectHolders([two, one, one])).toHaveLength(2)
  expect(selectHolders([two, two, one])).toHaveLength(1)
})

test('an entry of another version is refused', () => {
  expect(() => place(Buffer.from('{"holdfast":2}'))).toThrow(
    expect.objectContaining({ code: 'INCOMPATIBLE_VERSION' }),
  )
})
