/** The timeout of a request to the store, and what counts as progress. */

import { expect, test } from 'vitest'
import { sleepFor } from '../../src/runtime/runtime.ts'
import { RequestTracker } from '../../src/store/request-tracker.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'

test('a command to an unresponsive store times out', async () => {
  const fixture = new StoreFixture()
  const backend = fixture.createBackend({}, () => ({ read: () => new Promise(() => {}) }), {
    timeoutMs: 50,
  })
  await expect(fixture.acquire(backend)).rejects.toMatchObject({
    code: 'UNAVAILABLE',
    message: 'memory-store: the server did not reply within 50 ms',
  })
})

test('a slow reply is progress only if no older request is stuck', async () => {
  const { time, clock } = new StoreFixture()
  const tracker = new RequestTracker(clock, Infinity)
  await time.runUntilSettled(tracker.track(sleepFor(clock, 2000)))
  void tracker.track(new Promise(() => {}))
  await time.runUntilSettled(tracker.track(sleepFor(clock, 3000)))
  expect(tracker.getActivity().slowReply).toEqual({ ageMs: 3000, latencyMs: 2000 })
})
