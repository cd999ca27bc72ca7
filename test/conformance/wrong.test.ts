import { expect, test } from 'vitest'
import type { Mistake } from '../backends/engine/model.ts'
import { conformance, simulatedTime } from '../../src/testing/index.ts'
import type { Blunder } from './helpers/wrong.ts'
import { wrong } from './helpers/wrong.ts'

const suiteFor = (mistake?: Mistake | Blunder) =>
  conformance(async () => {
    const time = simulatedTime()
    return { createBackend: wrong(time.runtime(), mistake), advance: (ms) => time.advance(ms) }
  })

/** The test that must find each mistake. Other tests may find it, too. */
const caught: [Mistake | Blunder, string][] = [
  ['last come, first served', 'waiters hold in the order in which they joined'],
  [
    'whoever fits holds',
    'an entry holds when the weights up to and including its own fit, and not by itself',
  ],
  ['a try overtakes waiters', 'a try does not overtake those who wait'],
  ['a refused try stays', 'a try that is refused leaves nothing behind'],
  ['a repeated join adds an entry', 'a repeated join finds its entry'],
  [
    'a repeated join brings back what lapsed',
    'a repeated join does not bring a lapsed entry back with its old ticket',
  ],
  ['a renewal shortens', 'a renewal never shortens a lease'],
  ['renewals add up', 'renewals do not add up'],
  ['a renewal cannot lengthen', 'a renewal can make a lease last longer than its ttl'],
  [
    'a renewal brings back what lapsed',
    'an entry that is gone cannot be renewed, and brings nobody back',
  ],
  [
    'a renewal brings back what left',
    'an entry that is gone cannot be renewed, and brings nobody back',
  ],
  ['what lingers is renewed', 'an entry that is gone cannot be renewed, and brings nobody back'],
  [
    'a waiter is kept like a holder',
    'a waiter is kept for its waiterTtlMs at most, whatever it asks for',
  ],
  ['nothing lapses', 'a holder that is not renewed ends with its ttl, and not before'],
  ['everything lapses early', 'a holder that is not renewed ends with its ttl, and not before'],
  ['a leave needs no id', 'a leave with another id ends nothing'],
  ['an id counts for every name', 'an id counts for the name that it joined, and for no other'],
  ['leaving does not linger', 'a holder that lingers keeps others out for just that time'],
  ['lingering ends with the ttl', 'a holder can linger longer than its ttl'],
  ['a waiter lingers', 'a waiter that leaves makes room for those behind it, and ends nobody else'],
  [
    'capacities are not compared',
    'an entry with another capacity than the queue is refused, and told which one the queue has',
  ],
  ['capacities are compared with the dead', 'capacities are compared among entries that are alive'],
  [
    'fences begin anew in an empty queue',
    'a fence is larger than that of every earlier holder, and below 2^53',
  ],
  [
    'the owner of an evicted entry is not told',
    'whoever holds, waits or lingers can be evicted, and is told so',
  ],
  ['whoever holds is evicted', 'nobody is evicted by another fence, or under another name'],
  ['an evicted entry joins again', 'whoever was evicted does not join again, and is told why'],
  [
    'a late join takes a place',
    'an entry that has left for good does not join again, even if it was never there',
  ],
  ['nobody hears that it holds', 'a waiter hears that it holds when the holder leaves'],
  ['hints name the ticket of another', 'a waiter hears that it holds when the holder leaves'],
  ['a listener never ends', 'a listener that has stopped hears nothing'],
  [
    'outcomes are out of order',
    'commands in one list have the outcomes that each would have, in their order',
  ],
  [
    'commands are carried out from the end',
    'commands for one name take effect in the order of the list',
  ],
  ['outcomes are no plain data', 'commands and outcomes are plain data, which survives JSON'],
  [
    'the holder of a refusal is hidden',
    'a try is refused while somebody holds, and hears who that is',
  ],
  ['list shows ids', 'list never shows the id of an entry'],
  ['list reads patterns', 'list shows the names that begin with its prefix, and no others'],
  ['list shows every name', 'list shows the names that begin with its prefix, and no others'],
  ['list knows one prefix', 'list takes several prefixes at once'],
  [
    'a view hides how many wait',
    'a long queue shows its first waiters, and how many more there are',
  ],
  ['something is wrong with it', 'a coordinator that is well has nothing wrong with it'],
  [
    'closing changes nothing',
    'a backend that is closed fails with a code, and can be closed again',
  ],
  ['closing twice fails', 'a backend that is closed fails with a code, and can be closed again'],
]

test.each(suiteFor())('the coordinator without a mistake passes: $name', ({ run }) => run())

test.each(caught)('"%s" is noticed by: %s', async (mistake, name) => {
  const noticing = suiteFor(mistake).find((each) => each.name === name)
  await expect(noticing?.run()).rejects.toMatchObject({ code: 'ERR_ASSERTION' })
})
