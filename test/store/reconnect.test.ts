/** When the connections to a compare-and-swap store are replaced. */

import { expect, test } from 'vitest'
import { resetIfDead } from '../harness/helpers/reset-if-dead.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'

test.each([
  ['a contended name', true],
  ['an unresponsive store', false],
])('%s: the connection is kept only if the store replies', async (_, isResponsive) => {
  const fixture = new StoreFixture()
  let connections = 1
  const backend = fixture.createBackend({ latencyMs: 5 }, (store) => ({
    // Every write conflicts.
    compareAndSet: isResponsive
      ? () => store.read('a').then(() => false)
      : () => new Promise(() => {}),
    reconnect: () => void (connections += 1),
  }))
  fixture.sendAcquire(backend).catch(() => {})
  for (let elapsedMs = 0; elapsedMs < 1000; elapsedMs += 10) await fixture.time.advance(10)
  resetIfDead(backend, 1000)
  expect(connections).toBe(isResponsive ? 1 : 2)
})

test.each([
  ['requests that queue for a connection', 'in turn', 0],
  ['one request on a dead connection, while others are answered', 'all but one', 1],
])(
  '%s: the connection is replaced only if that helps',
  async (_, replyMode, expectedReconnects) => {
    const fixture = new StoreFixture()
    let connections = 0
    let queueTail: Promise<unknown> = Promise.resolve()
    const enqueue = <T>(send: () => Promise<T>): Promise<T> => {
      const reply = replyMode === 'in turn' ? queueTail.then(send) : send()
      queueTail = reply
      return reply
    }
    const backend = fixture.createBackend({ latencyMs: 5 }, (store) => ({
      read: (name) =>
        replyMode === 'all but one' && name === 'dead'
          ? new Promise(() => {})
          : enqueue(() => store.read(name)),
      compareAndSet: (write) => enqueue(() => store.compareAndSet(write)),
      reconnect: () => void (connections += 1),
    }))
    fixture.sendAcquire(backend, fixture.createRequest({ name: 'dead' })).catch(() => {})
    for (let count = 0; count < 1000; count += 1) {
      if (replyMode === 'in turn' || count % 100 === 0)
        void fixture.sendAcquire(backend, fixture.createRequest({ name: `${count}` }))
      if (count % 10 === 0) await fixture.time.advance(10)
    }
    resetIfDead(backend, 1000)
    expect(connections).toBe(expectedReconnects)
  },
)

test.each([
  ['is kept if the whole store is slow', false],
  ['is replaced if other requests get replies', true],
])('after 700 of 1000 ms without a reply, a connection %s', async (_, repliesToOthers) => {
  const fixture = new StoreFixture()
  const backend = fixture.createBackend({}, (store) => ({
    read: (name) => (name === 'a' ? new Promise(() => {}) : store.read(name)),
  }))
  fixture.sendAcquire(backend).catch(() => {})
  await fixture.time.advance(700)
  if (repliesToOthers) await fixture.acquire(backend, fixture.createRequest({ name: 'b' }))
  expect(resetIfDead(backend, 1000)).toBe(repliesToOthers)
})
