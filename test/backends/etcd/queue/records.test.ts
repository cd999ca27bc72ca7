import { expect, test } from 'vitest'
import { getPrefixRange } from '../../../../src/backends/etcd/queue/keys.ts'
import {
  encodeRecord,
  isForeign,
  parseStoredRequest,
  selectHolders,
  type StoredRequest,
} from '../../../../src/backends/etcd/queue/records.ts'

function parse(
  value: Buffer | string,
  key = '/locks/a/holdfast-1',
  name = 'lock:a',
): StoredRequest {
  const range = getPrefixRange(key.slice(0, key.indexOf('a/') + 2))
  const kv = {
    key: Buffer.from(key),
    createRevision: 5,
    modRevision: 6,
    version: 1,
    value: Buffer.from(value),
    lease: 7n,
  }
  return parseStoredRequest(kv, name, range)
}

function encode(weight: number, capacity: number, index?: number): Buffer {
  return encodeRecord({ ownerId: 'a', weight, capacity, index, leaseTtlMs: 1000, enqueuedAt: 0 })
}

test('the holders are the longest prefix that fits the capacity', () => {
  const [weightOne, weightTwo] = [parse(encode(1, 3)), parse(encode(2, 3))]
  expect(selectHolders([])).toEqual([])
  expect(selectHolders([weightTwo, weightOne, weightOne])).toHaveLength(2)
  expect(selectHolders([weightTwo, weightTwo, weightOne])).toHaveLength(1)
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

test.each(['/locks/a/694d7c3f', '/locks/a/b/holdfast-1'])(
  'the key %s is foreign, even with the value of a holdfast request',
  (key) => {
    expect(isForeign(parse(encode(1, 3), key))).toBe(true)
  },
)

test('the value of a foreign key is shown only in an election', () => {
  const getMetadata = (name: string) => parse('hunter2', '/locks/a/password', name).record.metadata
  expect(getMetadata('election:a')).toContain('hunter2')
  expect(getMetadata('lock:a')).not.toContain('hunter2')
})

test('only a private queue adds the index of a request to its fencing token', () => {
  expect(parse(encode(1, 3), 'holdfast/lock/a/holdfast-1').fencingToken).toBe(5)
  const permitKey = 'holdfast/queue/semaphore:a/holdfast-1'
  expect(parse(encode(1, 3), permitKey, 'semaphore:a').fencingToken).toBe(500)
  expect(parse(encode(1, 3, 59), permitKey, 'semaphore:a').fencingToken).toBe(559)
})
