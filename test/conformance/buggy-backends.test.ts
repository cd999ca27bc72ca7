import { expect, test } from 'vitest'
import { conformance, simulatedTime } from '../../src/testing/index.ts'
import type { QueueBug } from '../queue/model.ts'
import { type BackendBug, createBuggyBackendFactory } from './helpers/buggy-backend.ts'

const createSuite = (bug?: QueueBug | BackendBug, maxClockSkewMs = 0) =>
  conformance(async () => {
    const time = simulatedTime()
    const createBackend = createBuggyBackendFactory(time.runtime(), bug)
    return {
      createBackend: () => ({ ...createBackend(), policy: { maxClockSkewMs } }),
      advance: (ms) => time.advance(ms),
    }
  })

/** The test that must detect each bug. Other tests may detect it, too. */
const DETECTED_BY: [QueueBug | BackendBug, string][] = [
  ['waiters are served in LIFO order', 'waiters are granted in FIFO order'],
  [
    'any request that fits is granted',
    'a request is granted only when its weight and all weights ahead of it fit the capacity',
  ],
  ['a non-blocking acquire overtakes waiters', 'a non-blocking acquire does not overtake waiters'],
  ['a rejected acquire stays queued', 'a rejected acquire leaves no request in the queue'],
  ['a repeated acquire adds a request', 'acquire is idempotent for a holder'],
  [
    'a repeated acquire restores an expired request',
    'a repeated acquire does not restore an expired request with its old fencing token',
  ],
  [
    'a renewal reports a cached fencing token',
    'a request that was removed and queued again is not renewed with its old fencing token',
  ],
  ['a renewal shortens', 'a renewal never shortens a lease'],
  ['renewals add up', 'renewals are not cumulative'],
  ['a renewal cannot lengthen', 'a renewal can extend a lease beyond its original TTL'],
  [
    'a renewal restores an expired request',
    'a released, expired, retained or unknown request cannot be renewed or released',
  ],
  [
    'a renewal restores a released request',
    'a released, expired, retained or unknown request cannot be renewed or released',
  ],
  [
    'a retained request can be renewed',
    'a released, expired, retained or unknown request cannot be renewed or released',
  ],
  [
    'a waiter gets the TTL of a holder',
    'a waiter expires after waiterTtlMs, even if it requests a longer TTL',
  ],
  ['nothing expires', 'a holder that is not renewed expires after its TTL, and not before'],
  [
    'everything expires early',
    'a holder that is not renewed expires after its TTL, and not before',
  ],
  ['a release needs no owner token', 'release with a different owner token has no effect'],
  [
    'an owner token is valid for every name',
    'an owner token is valid only for the name that it acquired',
  ],
  ['a release ignores retainMs', 'a retained request blocks others for exactly retainMs'],
  ['retention ends with the TTL', 'retainMs may exceed the TTL'],
  [
    'a waiter is retained',
    'releasing a waiter advances those behind it and affects no other request',
  ],
  ['capacities are not compared', 'a request with a different capacity is rejected'],
  [
    'capacities are compared with removed requests',
    'released and expired requests do not cause a capacity mismatch',
  ],
  [
    'fencing tokens restart in an empty queue',
    'fencing tokens increase with every holder, and stay below 2^53',
  ],
  [
    'a force release is not reported to the owner',
    'forceRelease removes a holder, a waiter or a retained request, and renew reports it',
  ],
  [
    'a force release ignores the fencing token',
    'forceRelease with a different fencing token or name removes nothing',
  ],
  [
    'a force-released request is queued again',
    'a force-released request cannot be acquired again, and acquire reports why',
  ],
  [
    'a late acquire ignores its tombstone',
    'a tombstone blocks a later acquire, even if the request never existed',
  ],
  [
    'a promoted waiter ignores its claim timeout',
    'a promoted waiter expires after its claim timeout, and not before',
  ],
  [
    'silent waiters are promoted one after another',
    'silent waiters block the queue for two claim timeouts in total',
  ],
  [
    'a roll call removes waiters that have renewed',
    'waiters that renew within their claim timeout keep their order',
  ],
  [
    'inspect shows a dead waiter as the holder',
    'inspect omits the waiters that crashed with the holder',
  ],
  ['promotions are not notified', 'a waiter is notified of its grant when the holder releases'],
  [
    'events have the wrong fencing token',
    'a waiter is notified of its grant when the holder releases',
  ],
  ['unsubscribe has no effect', 'an unsubscribed listener receives no events'],
  [
    'results are out of order',
    'each command of a batch has its own result, in the order of the batch',
  ],
  [
    'commands are applied in reverse order',
    'commands for one name are applied in the order of the batch',
  ],
  ['results are not plain data', 'commands and results survive a JSON round trip'],
  [
    'a rejection lacks the metadata of the holder',
    'a non-blocking acquire of a held lock is rejected with the metadata of the holder',
  ],
  ['list exposes owner tokens', 'list never exposes owner tokens'],
  [
    'list treats a prefix as a pattern',
    'list returns only the names that start with the literal prefix',
  ],
  ['list shows every name', 'list returns only the names that start with the literal prefix'],
  ['list uses only the first prefix', 'list accepts several prefixes'],
  [
    'a snapshot lacks the number of omitted waiters',
    'a truncated snapshot has the first waiters and the number of omitted ones',
  ],
  [
    'a snapshot has the time in seconds',
    'the time in a snapshot is absent, or Unix milliseconds that advance',
  ],
  [
    'a snapshot has a constant time',
    'the time in a snapshot is absent, or Unix milliseconds that advance',
  ],
  ['diagnose reports an error', 'diagnose reports no error for a healthy server'],
  ['closing changes nothing', 'a closed backend rejects with CLOSED, and close is idempotent'],
  ['closing twice fails', 'a closed backend rejects with CLOSED, and close is idempotent'],
]

test.each(createSuite())('the backend without a bug passes: $name', async ({ run }) => {
  expect(await run()).toBe('passed')
})

test.each(DETECTED_BY)('"%s" is detected by: %s', async (bug, name) => {
  const detectingTest = createSuite(bug).find((testCase) => testCase.name === name)
  await expect(detectingTest?.run()).rejects.toMatchObject({ code: 'ERR_ASSERTION' })
})

const EXPIRY_BUGS = DETECTED_BY.filter(([bug]) => /expire|retain|retention|claim|silent/.test(bug))

test.each(EXPIRY_BUGS)('"%s" is also detected if the backend has clock skew', async (bug, name) => {
  const detectingTest = createSuite(bug, 1000).find((testCase) => testCase.name === name)
  await expect(detectingTest?.run()).rejects.toMatchObject({ code: 'ERR_ASSERTION' })
})
