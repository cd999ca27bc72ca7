/** Tests of who holds, who waits, and who is refused. */
import assert from 'node:assert/strict'
import type { Sentences } from './harness.ts'
import { isHeld, isWaiting, READER, within } from './harness.ts'

const PERMITS = { capacity: 4 } as const

export const joining: Sentences = {
  'an entry that meets nobody holds at once': async (trial) => {
    const { standing } = await trial.ask()
    const { fencingToken, ttlMs } = isHeld(standing)
    assert.ok(fencingToken > 0, 'a fence is above 0')
    within(ttlMs, 0, trial.ttlMs, 'the time it is kept')
  },
  'a try is refused while somebody holds, and hears who that is': async (trial) => {
    await trial.held({ metadata: '{"host":"first"}' })
    const { reason, holderMetadata, retryAfterMs } = await trial.refused()
    assert.deepEqual(
      { reason, holder: holderMetadata },
      { reason: 'busy', holder: '{"host":"first"}' },
    )
    within(retryAfterMs, 0, trial.ttlMs, 'the time after which to ask again')
  },
  'a try that is refused leaves nothing behind': async (trial) => {
    const holder = await trial.held()
    await trial.refused()
    await trial.refused()
    assert.deepEqual((await trial.view())?.waiters, [])
    await trial.leave(holder)
    assert.equal(await trial.view(), null)
    await trial.held()
  },
  'a repeated join finds its entry': async (trial) => {
    const { entry, standing } = await trial.ask()
    const again = await trial.carryOut({ op: 'acquire', request: entry })
    assert.equal(isHeld(again).fencingToken, isHeld(standing).fencingToken)
    assert.equal(await trial.leave(entry), true)
    // One leave is enough for both.
    await trial.held()
  },
  'a repeated join of a waiter finds its place': async (trial) => {
    const holder = await trial.held()
    const first = await trial.waiting()
    const second = await trial.waiting()
    const again = isWaiting(await trial.carryOut({ op: 'acquire', request: first }))
    assert.deepEqual([again.fencingToken, again.ahead], [first.fencingToken, 1])
    assert.equal((await trial.view())?.waiters.length, 2)
    await trial.leave(holder)
    await trial.stands(first, 'held')
    await trial.stands(second, 'waiting')
  },
  'a repeated join does not bring a lapsed entry back with its old ticket': async (trial) => {
    const lapsed = await trial.held({ ttlMs: trial.ttlMs / 2 })
    await trial.advance(0.75)
    const holder = await trial.held()
    const again = await trial.carryOut({ op: 'acquire', request: lapsed })
    assert.notEqual(again.status, 'held', 'somebody else holds by now')
    if (again.status === 'waiting')
      assert.ok(
        again.fencingToken > holder.fencingToken,
        'it stands behind the holder, with a new ticket',
      )
    await trial.stands(holder, 'held')
  },
  'a try does not overtake those who wait': async (trial) => {
    await trial.held({ ...PERMITS, weight: 3 })
    await trial.waiting({ ...PERMITS, weight: 2 })
    await trial.refused({ ...PERMITS, weight: 1 })
  },
  'when several entries join at the same time, one holds, and each has its own fence': async (
    trial,
  ) => {
    const joins = await Promise.all(Array.from({ length: 10 }, () => trial.ask()))
    const fencingTokens = new Set(
      joins.map(({ standing }) => ('fencingToken' in standing ? standing.fencingToken : 0)),
    )
    assert.equal(fencingTokens.size, 10)
    assert.equal(joins.filter(({ standing }) => standing.status === 'held').length, 1)
  },
  'of several tries at the same time, at most one holds': async (trial) => {
    const joins = await Promise.all(
      Array.from({ length: 10 }, () => trial.ask({ blocking: false })),
    )
    assert.ok(joins.filter(({ standing }) => standing.status === 'held').length <= 1)
  },
  'a place in the queue tells how many stand before it, and never gets worse': async (trial) => {
    const holder = await trial.held({ capacity: 2, weight: 2 })
    const first = await trial.waiting({ capacity: 2, weight: 1 })
    const second = await trial.waiting({ capacity: 2, weight: 2 })
    const third = await trial.waiting({ capacity: 2, weight: 1 })
    const ahead = async (): Promise<number> => isWaiting(await trial.renew(third)).ahead
    const seen = [await ahead()]
    await trial.waiting({ capacity: 2, weight: 1 })
    seen.push(await ahead())
    await trial.leave(holder)
    seen.push(await ahead())
    await trial.held({ name: `${trial.name}:other` })
    await trial.leave(second)
    await trial.stands(third, 'held')
    assert.deepEqual(seen, [3, 3, 2])
    await trial.stands(first, 'held')
  },
  'an entry holds when the weights up to and including its own fit, and not by itself': async (
    trial,
  ) => {
    const two = await trial.held({ ...PERMITS, weight: 2 })
    const one = await trial.held({ ...PERMITS, weight: 1 })
    const heavy = await trial.waiting({ ...PERMITS, weight: 2 })
    const light = await trial.waiting({ ...PERMITS, weight: 1 })
    await trial.leave(one)
    await trial.stands(heavy, 'held')
    await trial.stands(light, 'waiting')
    await trial.leave(two)
    await trial.stands(light, 'held')
    await trial.stands(heavy, 'held')
  },
  'readers hold together, and a try to write is refused': async (trial) => {
    const first = await trial.held(READER)
    const second = await trial.held(READER)
    await trial.refused()
    await trial.leave(first)
    await trial.refused()
    await trial.leave(second)
    await trial.held()
    await trial.refused(READER)
  },
  'a waiting writer stops later readers, and is served after the last earlier one': async (
    trial,
  ) => {
    const readers = [await trial.held(READER), await trial.held(READER)] as const
    const writer = await trial.waiting()
    const late = [await trial.waiting(READER), await trial.waiting(READER)] as const
    await trial.leave(readers[0])
    await trial.stands(writer, 'waiting')
    await trial.leave(readers[1])
    await trial.stands(writer, 'held')
    await trial.stands(late[0], 'waiting')
    await trial.leave(writer)
    for (const each of late) await trial.stands(each, 'held')
  },
  'an entry with another capacity than the queue is refused, and told which one the queue has':
    async (trial) => {
      await trial.held({ capacity: 3, weight: 1 })
      const { reason, capacity } = await trial.refused({ capacity: 5, weight: 1, blocking: true })
      assert.deepEqual({ reason, capacity }, { reason: 'capacity-mismatch', capacity: 3 })
    },
  'capacities are compared among entries that are alive': async (trial) => {
    const first = await trial.held({ capacity: 3, weight: 1 })
    await trial.leave(first)
    await trial.held({ capacity: 5, weight: 1, ttlMs: trial.ttlMs / 2 })
    await trial.advance(0.75)
    await trial.held({ capacity: 2, weight: 1 })
  },
  'a fence is larger than that of every earlier holder, and below 2^53': async (trial) => {
    let last = 0
    for (let n = 0; n < 5; n += 1) {
      const holder = await trial.held({ ttlMs: n === 3 ? trial.ttlMs / 4 : trial.ttlMs })
      assert.ok(holder.fencingToken > last, `${holder.fencingToken} must be larger than ${last}`)
      assert.ok(holder.fencingToken < 2 ** 53, `${holder.fencingToken} must be below 2^53`)
      last = holder.fencingToken
      if (n === 3) await trial.advance(0.5)
      else await trial.leave(holder)
    }
  },
  'fences keep growing after everybody has closed': async (trial) => {
    const before = await trial.held()
    await trial.leave(before)
    await trial.answer(trial.backend.close())
    const after = await trial.held({ on: await trial.another() })
    assert.ok(after.fencingToken > before.fencingToken)
  },
  'an id counts for the name that it joined, and for no other': async (trial) => {
    // One name begins with the other.
    const other = await trial.held({ name: `${trial.name}:2` })
    const one = await trial.held()
    const mixed = { ...one, name: other.name }
    await trial.stands(mixed, 'not-found')
    assert.equal(await trial.leave(mixed), false)
    await trial.stands(one, 'held')
    await trial.leave(one)
    await trial.stands(other, 'held')
  },
  'waiters hold in the order in which they joined': async (trial) => {
    const patient = { ttlMs: 60 * trial.ttlMs, waiterTtlMs: 60 * trial.ttlMs }
    const line = [await trial.held(patient)]
    for (let n = 0; n < 5; n += 1) line.push(await trial.waiting(patient))
    const joins = await Promise.all(Array.from({ length: 100 }, () => trial.ask(patient)))
    const together = joins.map(({ entry, standing }) => ({
      ...entry,
      fencingToken: isWaiting(standing).fencingToken,
    }))
    line.push(...together.sort((a, b) => a.fencingToken - b.fencingToken))
    for (const [place, entry] of line.entries()) {
      await trial.stands(entry, 'held')
      const next = line[place + 1]
      if (next) {
        assert.ok(
          next.fencingToken > entry.fencingToken,
          'tickets are drawn in the order of the queue',
        )
        await trial.stands(next, 'waiting')
      }
      assert.equal(await trial.leave(entry), true)
    }
  },
}
