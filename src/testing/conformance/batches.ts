/** Conformance tests for batches: several commands in one `execute` call. */

import assert from 'node:assert/strict'
import type { Command } from '../../contract.ts'
import { type TestCases, toRequestRef } from './harness.ts'

export const batchTests: TestCases = {
  'each command of a batch has its own result, in the order of the batch': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    const waiter = await harness.acquireExpectingWaiting()
    const other = await harness.acquireExpectingHeld({ name: `${harness.lockName}:other` })
    const released = await harness.acquireExpectingHeld({ name: `${harness.lockName}:gone` })
    await harness.release(released)
    const refs = [
      waiter,
      released,
      other,
      harness.createRequest(),
      holder,
      { ...holder, name: other.name },
    ].map(toRequestRef)
    const { ttlMs } = harness
    const renewals = await harness.executeBatch(
      refs.map((ref) => ({ op: 'renew', ref, ttlMs }) as const),
    )
    assert.deepEqual(
      renewals.map((each) => [each.status, 'fencingToken' in each ? each.fencingToken : undefined]),
      [
        ['waiting', waiter.fencingToken],
        ['not-found', undefined],
        ['held', other.fencingToken],
        ['not-found', undefined],
        ['held', holder.fencingToken],
        ['not-found', undefined],
      ],
    )
    assert.deepEqual(await harness.executeBatch([]), [])
  },
  'each renewal of a batch extends its own lease': async (harness) => {
    const ttlMs = 2 * harness.ttlMs
    const holder = await harness.acquireExpectingHeld({ ttlMs })
    const waiter = await harness.acquireExpectingWaiting({ waiterTtlMs: ttlMs })
    const other = await harness.acquireExpectingHeld({ name: `${harness.lockName}:other`, ttlMs })
    await harness.advanceByTtls(1.2)
    const refs = [waiter, other, harness.createRequest(), holder].map(toRequestRef)
    await harness.executeBatch(refs.map((ref) => ({ op: 'renew', ref, ttlMs }) as const))
    await harness.advanceByTtls(1.2)
    await harness.renewExpectingStatus(holder, 'held')
    await harness.renewExpectingStatus(waiter, 'waiting')
    await harness.renewExpectingStatus(other, 'held')
  },
  'commands for one name are applied in the order of the batch': async (harness) => {
    const holder = await harness.acquireExpectingHeld()
    const [next, last] = [harness.createRequest({ blocking: false }), harness.createRequest()]
    const results = await harness.executeBatch<Command>([
      { op: 'release', ref: toRequestRef(holder), retainMs: 0 },
      { op: 'acquire', request: next },
      { op: 'acquire', request: last },
      { op: 'inspect', name: harness.lockName },
    ])
    const statuses = results.map((each) =>
      typeof each === 'object' && each && 'status' in each ? each.status : each,
    )
    assert.deepEqual(statuses.slice(0, 3), [true, 'held', 'waiting'])
    await harness.renewExpectingStatus(
      { ...next, fencingToken: (results[1] as { fencingToken: number }).fencingToken },
      'held',
    )
  },
  'commands and results survive a JSON round trip': async (harness) => {
    const request = harness.createRequest({ metadata: '{"host":"first"}' })
    const commands: Command[] = [
      { op: 'acquire', request },
      { op: 'acquire', request: harness.createRequest({ blocking: false }) },
      { op: 'renew', ref: toRequestRef(request), ttlMs: harness.ttlMs },
      { op: 'renew', ref: toRequestRef(harness.createRequest()), ttlMs: harness.ttlMs },
      { op: 'inspect', name: harness.lockName },
      { op: 'inspect', name: `${harness.lockName}:unused` },
      { op: 'release', ref: toRequestRef(request), retainMs: 0 },
    ]
    for (const command of commands) {
      const result = await harness.execute(JSON.parse(JSON.stringify(command)) as Command)
      assert.deepEqual(JSON.parse(JSON.stringify(result)), result)
    }
  },
}
