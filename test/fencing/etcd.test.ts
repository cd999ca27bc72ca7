/** The leases that have no condition. test/backends/etcd/condition.proc.test.ts has the others. */

import { expect, test } from 'vitest'
import { etcdConditions } from '../../src/fencing/index.ts'
import { connect } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'

test('a condition needs a held lease on etcd', async () => {
  const locks = closeAfterTest(connect('memory:'))
  const [lease, several] = [await locks.acquire('a'), await locks.acquire(['b', 'c'])]
  expect(() => etcdConditions(lease)).toThrow(expect.objectContaining({ code: 'INVALID_ARGUMENT' }))
  expect(() => etcdConditions(several)).toThrow('"b" is not a lock on etcd')
  expect(() => etcdConditions(null as never)).toThrow('needs a lease')
  await lease.release()
  expect(() => etcdConditions(lease)).toThrow(expect.objectContaining({ code: 'LEASE_LOST' }))
})
