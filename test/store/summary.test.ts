import { expect, test } from 'vitest'
import { parseSummary } from '../../src/store/summary.ts'
import { recordBackendEvents } from '../harness/helpers/commands.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'

test('a summary may have the fields of a later version', () => {
  expect(parseSummary('[[1,true,false,"red"]]')?.entries).toEqual([[1, true, false, 'red']])
})

test.each(['', '[', '{}', 'null', '[null]', '[[1]]', '[["1",true,false]]', '[[1,1,false]]'])(
  'the summary %j is rejected',
  (json) => expect(parseSummary(json)).toBeUndefined(),
)

test('a client that polls a damaged summary reads the document, and wakes its waiter', async () => {
  const fixture = new StoreFixture()
  const holder = fixture.createBackend()
  const waiter = fixture.createBackend({}, () => ({ readSummary: async () => '[' }))
  const held = fixture.createRequest()
  await fixture.acquire(holder, held)
  await fixture.acquire(waiter, fixture.createRequest({ blocking: true }))
  const events = recordBackendEvents(waiter)
  await fixture.release(holder, held)
  await fixture.time.advance(100)
  expect(events).toMatchObject([{ type: 'request-changed', name: 'a' }])
})
