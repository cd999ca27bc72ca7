/** Tests of how long an entry is kept. */
import assert from 'node:assert/strict'
import type { Sentences } from './harness.ts'
import { isHeld, isWaiting, within } from './harness.ts'

export const renewing: Sentences = {
  'a holder that is not renewed ends with its ttl, and not before': async (trial) => {
    const holder = await trial.held()
    await trial.advance(0.7)
    await trial.refused()
    await trial.advance(0.6)
    await trial.held()
    await trial.stands(holder, 'not-found')
  },
  'a holder that is renewed keeps holding': async (trial) => {
    const holder = await trial.held()
    for (let n = 0; n < 3; n += 1) {
      await trial.advance(0.6)
      await trial.stands(holder, 'held')
    }
    await trial.refused()
  },
  'an entry is kept as long as the answer says': async (trial) => {
    const { standing } = await trial.ask({ ttlMs: 2 * trial.ttlMs })
    await trial.advance((0.8 * isHeld(standing).ttlMs) / trial.ttlMs)
    await trial.refused()
  },
  'a renewal never shortens a lease': async (trial) => {
    const holder = await trial.held({ ttlMs: 2 * trial.ttlMs })
    await trial.renew(holder, trial.ttlMs / 4)
    await trial.advance(1)
    await trial.refused()
    await trial.stands(holder, 'held')
  },
  'a renewal can make a lease last longer than its ttl': async (trial) => {
    const holder = await trial.held({ ttlMs: trial.ttlMs / 2 })
    assert.equal((await trial.renew(holder, 2 * trial.ttlMs)).status, 'held')
    await trial.advance(1.2)
    await trial.refused()
  },
  'renewals do not add up': async (trial) => {
    const holder = await trial.held()
    for (let n = 0; n < 3; n += 1)
      within(isHeld(await trial.renew(holder)).ttlMs, 0, trial.ttlMs, 'the time it is kept')
    await trial.advance(1.3)
    await trial.held()
  },
  'a waiter that is renewed keeps its place, its waiterTtlMs at a time': async (trial) => {
    await trial.held({ ttlMs: 10 * trial.ttlMs })
    const waiter = await trial.waiting()
    await trial.waiting({ waiterTtlMs: 10 * trial.ttlMs })
    for (let n = 0; n < 3; n += 1) {
      await trial.advance(0.6)
      assert.equal(isWaiting(await trial.renew(waiter)).ahead, 1)
    }
  },
  'a waiter is kept for its waiterTtlMs at most, whatever it asks for': async (trial) => {
    await trial.held({ ttlMs: 10 * trial.ttlMs })
    const waiter = await trial.waiting({ ttlMs: 10 * trial.ttlMs, waiterTtlMs: trial.ttlMs / 2 })
    const { ttlMs } = isWaiting(await trial.renew(waiter, 20 * trial.ttlMs))
    within(ttlMs, 0, trial.ttlMs / 2, 'the time a waiter is kept')
    await trial.advance(0.75)
    await trial.stands(waiter, 'not-found')
  },
  'a waiter is kept for its waiterTtlMs, even if it asks for less': async (trial) => {
    await trial.held({ ttlMs: 10 * trial.ttlMs })
    const waiter = await trial.waiting({ ttlMs: trial.ttlMs / 4, waiterTtlMs: 1.5 * trial.ttlMs })
    await trial.advance(1)
    await trial.stands(waiter, 'waiting')
    await trial.advance(1)
    await trial.stands(waiter, 'waiting')
  },
  'a waiter that is not renewed loses its place, and those behind it move up': async (trial) => {
    const holder = await trial.held({ ttlMs: 10 * trial.ttlMs })
    const dead = await trial.waiting({ waiterTtlMs: trial.ttlMs / 2 })
    const behind = await trial.waiting({ waiterTtlMs: 10 * trial.ttlMs })
    await trial.advance(0.75)
    assert.equal(isWaiting(await trial.renew(behind)).ahead, 1)
    await trial.leave(holder)
    await trial.stands(behind, 'held')
    await trial.stands(dead, 'not-found')
  },
  'the first waiter hears when the lease before it would end, and holds then': async (trial) => {
    await trial.held()
    const { entry, standing } = await trial.ask({ waiterTtlMs: 10 * trial.ttlMs })
    const { retryAfterMs } = isWaiting(standing)
    within(retryAfterMs, 0, trial.ttlMs, 'the time after which to ask again')
    await trial.advance(retryAfterMs / trial.ttlMs + 0.05)
    isHeld(await trial.renew(entry))
  },
  'an entry that has waited for its turn can be renewed for its whole ttl': async (trial) => {
    const holder = await trial.held()
    const waiter = await trial.waiting({ ttlMs: 3 * trial.ttlMs })
    await trial.leave(holder)
    within(
      isHeld(await trial.renew(waiter)).ttlMs,
      trial.ttlMs,
      3 * trial.ttlMs,
      'the time it is kept',
    )
    await trial.advance(2)
    await trial.refused()
  },
  'an entry whose turn has come but that is never renewed ends as a waiter would': async (
    trial,
  ) => {
    const holder = await trial.held()
    await trial.waiting({ ttlMs: 10 * trial.ttlMs })
    await trial.leave(holder)
    await trial.advance(1.3)
    await trial.held()
  },
}
