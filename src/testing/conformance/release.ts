/** Tests of how an entry ends: by leaving, by lingering, by lapsing. */
import assert from 'node:assert/strict'
import type { Sentences } from './harness.ts'
import { isWaiting, READER } from './harness.ts'

export const leaving: Sentences = {
  'an entry that is gone cannot be renewed, and brings nobody back': async (trial) => {
    const left = await trial.held()
    assert.equal(await trial.leave(left), true)
    const lapsed = await trial.held({ ttlMs: trial.ttlMs / 2 })
    await trial.advance(0.75)
    const retained = await trial.held({ ttlMs: 4 * trial.ttlMs })
    await trial.leave(retained, trial.ttlMs)
    for (const [owner, entry] of Object.entries({
      left,
      lapsed,
      retained,
      stranger: trial.entry(),
    })) {
      assert.equal((await trial.renew(entry, 10 * trial.ttlMs)).status, 'not-found', owner)
      assert.equal(await trial.leave(entry), false, owner)
    }
    await trial.refused(READER)
    await trial.advance(1.3)
    await trial.held()
  },
  'a leave with another id ends nothing': async (trial) => {
    const holder = await trial.held()
    assert.equal(await trial.leave(trial.entry()), false)
    await trial.stands(holder, 'held')
    await trial.refused()
  },
  'a waiter that leaves makes room for those behind it, and ends nobody else': async (trial) => {
    const holder = await trial.held()
    const first = await trial.waiting()
    const second = await trial.waiting()
    assert.equal(
      await trial.leave(first, 10 * trial.ttlMs),
      true,
      'a waiter has nothing to linger with',
    )
    assert.equal(isWaiting(await trial.renew(second)).ahead, 1)
    await trial.stands(holder, 'held')
    await trial.leave(holder)
    await trial.stands(second, 'held')
  },
  'a heavy waiter that leaves lets a light one behind it hold': async (trial) => {
    await trial.held({ capacity: 3, weight: 2 })
    const heavy = await trial.waiting({ capacity: 3, weight: 2 })
    const light = await trial.waiting({ capacity: 3, weight: 1 })
    await trial.leave(heavy)
    await trial.stands(light, 'held')
  },
  'a holder that lingers keeps others out for just that time': async (trial) => {
    const holder = await trial.held({ ttlMs: 4 * trial.ttlMs })
    assert.equal(await trial.leave(holder, trial.ttlMs), true)
    await trial.advance(0.7)
    await trial.refused()
    await trial.advance(0.6)
    await trial.held()
  },
  'a holder can linger longer than its ttl': async (trial) => {
    const holder = await trial.held({ ttlMs: trial.ttlMs / 2 })
    await trial.leave(holder, 1.5 * trial.ttlMs)
    await trial.advance(1.2)
    await trial.refused()
    await trial.advance(0.6)
    await trial.held()
  },
  'after a holder has lingered, the first waiter holds': async (trial) => {
    const holder = await trial.held()
    const waiter = await trial.waiting({ waiterTtlMs: 10 * trial.ttlMs })
    await trial.leave(holder, trial.ttlMs / 2)
    await trial.stands(waiter, 'waiting')
    await trial.advance(0.75)
    await trial.stands(waiter, 'held')
  },
  'an entry that has left for good does not join again, even if it was never there': async (
    trial,
  ) => {
    const [left, late] = [await trial.held(), trial.entry()]
    assert.equal(await trial.leave(left, 0, true), true)
    assert.equal(await trial.leave(late, 0, true), false)
    for (const entry of [left, late])
      assert.deepEqual(await trial.carryOut({ op: 'acquire', request: entry }), {
        status: 'not-found',
      })
    const holder = await trial.held()
    assert.deepEqual(await trial.carryOut({ op: 'acquire', request: late }), {
      status: 'not-found',
    })
    await trial.stands(holder, 'held')
  },
}
