/** Request timeouts, and when a connection to the store is replaced. */
import { expect, test } from 'vitest'
import { Scene } from './helpers.ts'

test('a silent store is an error after the time limit', async () => {
  const scene = new Scene()
  const backend = scene.process({}, () => ({ read: () => new Promise(() => {}) }), {
    timeoutMs: 50,
  })
  await expect(scene.join(backend)).rejects.toMatchObject({
    code: 'UNAVAILABLE',
    message: 'memory-store: no reply within 50 ms',
  })
})

test.each([
  ['a name that many want', true],
  ['a store that does not answer', false],
])('%s: the connection is kept only if it answers', async (_, answers) => {
  const scene = new Scene()
  let connections = 1
  const backend = scene.process({ latencyMs: 5 }, (store) => ({
    // Somebody else is faster each time.
    compareAndSet: answers ? () => store.read('a').then(() => false) : () => new Promise(() => {}),
    reconnect: () => void (connections += 1),
  }))
  scene.ask(backend).catch(() => {})
  for (let passedMs = 0; passedMs < 1000; passedMs += 10) await scene.time.advance(10)
  backend.resetConnections!(1000)
  expect(connections).toBe(answers ? 1 : 2)
})

test.each([
  ['those who wait for a free connection', 'in turn', 0],
  ['one request on a dead connection, while others are answered', 'all but one', 1],
])('%s: a new connection only if it helps', async (_, answers, renewed) => {
  const scene = new Scene()
  let connections = 0
  let last: Promise<unknown> = Promise.resolve()
  const inTurn = <T>(ask: () => Promise<T>): Promise<T> => {
    const answer = answers === 'in turn' ? last.then(ask) : ask()
    last = answer
    return answer
  }
  const backend = scene.process({ latencyMs: 5 }, (store) => ({
    read: (name) =>
      answers === 'all but one' && name === 'dead'
        ? new Promise(() => {})
        : inTurn(() => store.read(name)),
    compareAndSet: (change) => inTurn(() => store.compareAndSet(change)),
    reconnect: () => void (connections += 1),
  }))
  scene.ask(backend, scene.entry({ name: 'dead' })).catch(() => {})
  for (let count = 0; count < 1000; count += 1) {
    if (answers === 'in turn' || count % 100 === 0)
      void scene.ask(backend, scene.entry({ name: `${count}` }))
    if (count % 10 === 0) await scene.time.advance(10)
  }
  backend.resetConnections!(1000)
  expect(connections).toBe(renewed)
})

test.each([
  ['is kept if the whole store is slow', false],
  ['is replaced if it answers others', true],
])('after 700 of 1000 ms without an answer, a connection %s', async (_, answersOthers) => {
  const scene = new Scene()
  const backend = scene.process({}, (store) => ({
    read: (name) => (name === 'a' ? new Promise(() => {}) : store.read(name)),
  }))
  scene.ask(backend).catch(() => {})
  await scene.time.advance(700)
  if (answersOthers) await scene.join(backend, scene.entry({ name: 'b' }))
  expect(backend.resetConnections!(1000)).toBe(answersOthers)
})
