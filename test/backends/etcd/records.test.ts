import { expect, test } from 'vitest'
import type { StoredRequest } from '../../../src/backends/etcd/records.ts'
import {
  encodeRecord,
  isForeign,
  parseStoredRequest,
  selectHolders,
} from '../../../src/backends/etcd/records.ts'

function parse(value: Buffer | string, key = '/locks/a/1'): StoredRequest {
  return parseStoredRequest({
    key: Buffer.from(key),
    createRevision: 5,
    modRevision: 6,
    version: 1,
    value: Buffer.from(value),
    lease: 7n,
  })
}

function encode(weight: number, capacity: number, index?: number): Buffer {
  return encodeRecord({ ownerId: 'a', weight, capacity, index, leaseTtlMs: 1000, enqueuedAt: 0 })
}

test('the holders are the longest prefix that fits the capacity', () => {
  const [one, two] = [parse(encode(1, 3)), parse(encode(2, 3))]
  expect(selectHolders([])).toEqual([])
  expect(selectHolders([two, one, one])).toHaveLength(2)
  expect(selectHolders([two, two, one])).toHaveLength(1)
})

test('a value of another format version is rejected', () => {
  expect(() => parse('{"holdfast":2}')).toThrow(
    expect.objectContaining({ code: 'INCOMPATIBLE_VERSION' }),
  )
})

test.each([
  '',
  '10.0.0.7:8080',
  'null',
  '{"ownerId":"a","weight":1,"capacity":3}',
  '{"holdfast":',
  '{"holdfast":true}',
  '{"holdfast":1}',
  '{"holdfast":1,"ownerId":"a","weight":0,"capacity":3}',
])('a key with the value %j is a foreign, exclusive request', (value) => {
  const [foreign, permit] = [parse(value), parse(encode(1, 3))]
  expect(isForeign(foreign)).toBe(true)
  expect(selectHolders([foreign, permit])).toEqual([foreign])
  expect(selectHolders([permit, foreign, permit])).toEqual([permit])
})

test('only a private queue adds the index of a request to its fencing token', () => {
  expect(parse(encode(1, 3), 'holdfast/lock/a/1').fencingToken).toBe(5)
  expect(parse(encode(1, 3), 'holdfast/queue/semaphore:a/1').fencingToken).toBe(500)
  expect(parse(encode(1, 3, 59), 'holdfast/queue/semaphore:a/1').fencingToken).toBe(559)
})
