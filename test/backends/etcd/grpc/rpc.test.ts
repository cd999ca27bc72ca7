/** The encoding of etcd's messages. */

import { expect, test } from 'vitest'
import { decodeResponse, encodeFrame } from '../../../../src/backends/etcd/grpc/rpc.ts'
import { isAbsent } from '../../../../src/backends/etcd/queue/conditions.ts'

test('a comparison with revision 0 is sent, because it selects the member of a oneof', () => {
  const frame = encodeFrame('Txn', { compare: [isAbsent(Buffer.from('k'))] })
  expect(frame.toString('hex')).toBe('00000000090a0710011a016b2800')
})

test('a revision keeps all of its 53 bits, and an ID all of its 64', () => {
  const revision = encodeFrame('Compact', { revision: Number.MAX_SAFE_INTEGER })
  expect(revision.toString('hex', 5)).toBe('08ffffffffffffff0f')
  expect(encodeFrame('LeaseRevoke', { id: -2n }).toString('hex', 5)).toBe('08feffffffffffffffff01')
  const bytes = Buffer.from('0a0918ffffffffffffff0f10ffffffffffffffff7f', 'hex')
  expect(decodeResponse('LeaseGrant', bytes)).toMatchObject({
    header: { revision: Number.MAX_SAFE_INTEGER },
    id: 2n ** 63n - 1n,
  })
})

test('a request that cannot be encoded leaves nothing in the next one', () => {
  expect(() => encodeFrame('LeaseGrant', { ttl: 1, id: 2n ** 64n })).toThrow(/too large/)
  expect(encodeFrame('LeaseGrant', { ttl: 2 }).toString('hex', 5)).toBe('0802')
})

test('the TTL of a lease that is gone is -1', () => {
  const bytes = Buffer.from('18ffffffffffffffffff01', 'hex')
  expect(decodeResponse('LeaseTimeToLive', bytes).ttl).toBe(-1)
})

test('keys and values are buffers, even if they are missing', () => {
  const [kv] = decodeResponse('Range', Buffer.from('12030a016b', 'hex')).kvs
  expect([kv?.key, kv?.value]).toStrictEqual([Buffer.from('k'), Buffer.alloc(0)])
})
