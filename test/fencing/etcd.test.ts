/** The leases that have no condition. test/backends/etcd/condition.proc.test.ts has the others. */
import { expect, test } from 'vitest'
import { etcdCondition, etcdConditions } from '../../src/fencing/index.ts'
import { connect } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'

test('a condition needs a held lease on one name on etcd', async () => {
  const locks = closeAfterTest(connect('memory:'))
  const [lease, several] = [await locks.acquire('a'), await locks.acquire(['b', 'c'])]
  expect(() => etcdCondition(lease)).toThrow(expect.objectContaining({ code: 'INVALID_ARGUMENT' }))
  expect(() => etcdConditions(several)).toThrow('"b" is not a lock on etcd')
  for (const wrong of [several, null])
    expect(() => etcdCondition(wrong as never)).toThrow('use etcdConditions')
  await lease.release()
  expect(() => etcdCondition(lease)).toThrow(expect.objectContaining({ code: 'LEASE_LOST' }))
})
