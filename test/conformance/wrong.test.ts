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
  ['last come, first served', 'waiters are granted in FIFO order'],
  [
    'whoever fits holds',
    'a request is granted only when its weight and all weights ahead of it fit the capacity',
  ],
  ['a try overtakes waiters', 'a non-blocking acquire does not overtake waiters'],
  ['a refused try stays', 'a rejected acquire leaves no request in the queue'],
  ['a repeated join adds an entry', 'acquire is idempotent for a holder'],
  [
    'a repeated join brings back what lapsed',
    'a repeated acquire does not restore an expired request with its old fencing token',
  ],
  ['a renewal shortens', 'a renewal never shortens a lease'],
  ['renewals add up', 'renewals are not cumulative'],
  ['a renewal cannot lengthen', 'a renewal can extend a lease beyond its original TTL'],
  [
    'a renewal brings back what lapsed',
    'a released, expired, retained or unknown request cannot be renewed or released',
  ],
  [
    'a renewal brings back what left',
    'a released, expired, retained or unknown request cannot be renewed or released',
  ],
  [
    'what lingers is renewed',
    'a released, expired, retained or unknown request cannot be renewed or released',
  ],
  [
    'a waiter is kept like a holder',
    'a waiter expires after waiterTtlMs, even if it requests a longer TTL',
  ],
  ['nothing lapses', 'a holder that is not renewed expires after its TTL, and not before'],
  ['everything lapses early', 'a holder that is not renewed expires after its TTL, and not before'],
  ['a leave needs no id', 'release with a different owner token has no effect'],
  ['an id counts for every name', 'an owner token is valid only for the name that it acquired'],
  ['leaving does not linger', 'a retained request blocks others for exactly retainMs'],
  ['lingering ends with the ttl', 'retainMs may exceed the TTL'],
  ['a waiter lingers', 'releasing a waiter advances those behind it and affects no other request'],
  [
    'capacities are not compared',
    'a request with a different capacity is rejected with the capacity of the queue',
  ],
  [
    'capacities are compared with the dead',
    'released and expired requests do not cause a capacity mismatch',
  ],
  [
    'fences begin anew in an empty queue',
    'fencing tokens increase with every holder, and stay below 2^53',
  ],
  [
    'the owner of an evicted entry is not told',
    'forceRelease removes a holder, a waiter or a retained request, and renew reports it',
  ],
  [
    'whoever holds is evicted',
    'forceRelease with a different fencing token or name removes nothing',
  ],
  [
    'an evicted entry joins again',
    'a force-released request cannot be acquired again, and acquire reports why',
  ],
  [
    'a late join takes a place',
    'a tombstone blocks a later acquire, even if the request never existed',
  ],
  [
    'a promoted waiter ignores its claim timeout',
    'a promoted waiter expires after its claim timeout, and not before',
  ],
  [
    'silent waiters are promoted one after another',
    'silent waiters block the queue for one claim timeout in total',
  ],
  [
    'a roll call removes waiters that have answered',
    'waiters that renew within their claim timeout keep their order',
  ],
  ['nobody hears that it holds', 'a waiter is notified of its grant when the holder releases'],
  [
    'hints name the ticket of another',
    'a waiter is notified of its grant when the holder releases',
  ],
  ['a listener never ends', 'an unsubscribed listener receives no events'],
  [
    'outcomes are out of order',
    'each command of a batch has its own result, in the order of the batch',
  ],
  [
    'commands are carried out from the end',
    'commands for one name are applied in the order of the batch',
  ],
  ['outcomes are no plain data', 'commands and results survive a JSON round trip'],
  [
    'the holder of a refusal is hidden',
    'a non-blocking acquire of a held lock is rejected with the metadata of the holder',
  ],
  ['list shows ids', 'list never exposes owner tokens'],
  ['list reads patterns', 'list returns only the names that start with the literal prefix'],
  ['list shows every name', 'list returns only the names that start with the literal prefix'],
  ['list knows one prefix', 'list accepts several prefixes'],
  [
    'a view hides how many wait',
    'a truncated snapshot has the first waiters and the number of omitted ones',
  ],
  ['something is wrong with it', 'diagnose reports no error for a healthy server'],
  ['closing changes nothing', 'a closed backend rejects with CLOSED, and close is idempotent'],
  ['closing twice fails', 'a closed backend rejects with CLOSED, and close is idempotent'],
]

test.each(suiteFor())('the coordinator without a mistake passes: $name', ({ run }) => run())

test.each(caught)('"%s" is noticed by: %s', async (mistake, name) => {
  const noticing = suiteFor(mistake).find((each) => each.name === name)
  await expect(noticing?.run()).rejects.toMatchObject({ code: 'ERR_ASSERTION' })
})
