/** Tests of commands in one list. Each has its own outcome. */
import assert from 'node:assert/strict'
import type { Command } from '../../contract.ts'
import type { Sentences } from './harness.ts'
import { claimOf } from './harness.ts'

export const lists: Sentences = {
  'commands in one list have the outcomes that each would have, in their order': async (trial) => {
    const holder = await trial.held()
    const waiter = await trial.waiting()
    const other = await trial.held({ name: `${trial.name}:other` })
    const gone = await trial.held({ name: `${trial.name}:gone` })
    await trial.leave(gone)
    await trial.advance(0.7)
    const claims = [
      waiter,
      gone,
      other,
      trial.entry(),
      holder,
      { ...holder, name: other.name },
    ].map(claimOf)
    const { ttlMs } = trial
    const renewals = await trial.carryOutAll(
      claims.map((claim) => ({ op: 'renew', ref: claim, ttlMs }) as const),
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
    assert.deepEqual(await trial.carryOutAll([]), [])
    await trial.advance(0.7)
    await trial.stands(holder, 'held')
    await trial.stands(waiter, 'waiting')
    await trial.stands(other, 'held')
  },
  'commands for one name take effect in the order of the list': async (trial) => {
    const holder = await trial.held()
    const [next, last] = [trial.entry({ blocking: false }), trial.entry()]
    const outcomes = await trial.carryOutAll<Command>([
      { op: 'release', ref: claimOf(holder), retainMs: 0 },
      { op: 'acquire', request: next },
      { op: 'acquire', request: last },
      { op: 'inspect', name: trial.name },
    ])
    const states = outcomes.map((each) =>
      typeof each === 'object' && each && 'status' in each ? each.status : each,
    )
    assert.deepEqual(states.slice(0, 3), [true, 'held', 'waiting'])
    await trial.stands(
      { ...next, fencingToken: (outcomes[1] as { fencingToken: number }).fencingToken },
      'held',
    )
  },
  'commands and outcomes are plain data, which survives JSON': async (trial) => {
    const entry = trial.entry({ metadata: '{"host":"first"}' })
    const commands: Command[] = [
      { op: 'acquire', request: entry },
      { op: 'acquire', request: trial.entry({ blocking: false }) },
      { op: 'renew', ref: claimOf(entry), ttlMs: trial.ttlMs },
      { op: 'renew', ref: claimOf(trial.entry()), ttlMs: trial.ttlMs },
      { op: 'inspect', name: trial.name },
      { op: 'inspect', name: `${trial.name}:nobody` },
      { op: 'release', ref: claimOf(entry), retainMs: 0 },
    ]
    for (const command of commands) {
      const outcome = await trial.carryOut(JSON.parse(JSON.stringify(command)) as Command)
      assert.deepEqual(JSON.parse(JSON.stringify(outcome)), outcome)
    }
  },
}
