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
    const claims = [waiter, gone, other, trial.entry(), holder, { ...holder, name: other.name }].map(claimOf)
    const { ttlMs } = trial
    const renewals = await trial.carryOutAll(claims.map((claim) => ({ verb: 'renew', claim, ttlMs }) as const))
    assert.deepEqual(
      renewals.map((each) => [each.state, 'fence' in each ? each.fence : undefined]),
      [
        ['waiting', waiter.fence],
        ['lost', undefined],
        ['held', other.fence],
        ['lost', undefined],
        ['held', holder.fence],
        ['lost', undefined],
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
    const [next, last] = [trial.entry({ wait: false }), trial.entry()]
    const outcomes = await trial.carryOutAll<Command>([
      { verb: 'leave', claim: claimOf(holder), lingerMs: 0 },
      { verb: 'join', entry: next },
      { verb: 'join', entry: last },
      { verb: 'look', name: trial.name },
    ])
    const states = outcomes.map((each) => (typeof each === 'object' && each && 'state' in each ? each.state : each))
    assert.deepEqual(states.slice(0, 3), [true, 'held', 'waiting'])
    await trial.stands({ ...next, fence: (outcomes[1] as { fence: number }).fence }, 'held')
  },
  'commands and outcomes are plain data, which survives JSON': async (trial) => {
    const entry = trial.entry({ info: '{"host":"first"}' })
    const commands: Command[] = [
      { verb: 'join', entry },
      { verb: 'join', entry: trial.entry({ wait: false }) },
      { verb: 'renew', claim: claimOf(entry), ttlMs: trial.ttlMs },
      { verb: 'renew', claim: claimOf(trial.entry()), ttlMs: trial.ttlMs },
      { verb: 'look', name: trial.name },
      { verb: 'look', name: `${trial.name}:nobody` },
      { verb: 'leave', claim: claimOf(entry), lingerMs: 0 },
    ]
    for (const command of commands) {
      const outcome = await trial.carryOut(JSON.parse(JSON.stringify(command)) as Command)
      assert.deepEqual(JSON.parse(JSON.stringify(outcome)), outcome)
    }
  },
}
