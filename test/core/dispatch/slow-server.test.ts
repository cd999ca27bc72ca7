/** A server that is slow, and one that makes no progress. For overload, see dispatcher.test.ts. */

import { expect, test } from 'vitest'
import { getQueueName } from '../../../src/command.ts'
import { collectEvents } from '../../harness/helpers/world.ts'
import { countOutcomes, createSlowServer } from '../slow-server.ts'

test('when the server makes no progress, all queued callers get UNAVAILABLE after one timeout', async () => {
  const server = createSlowServer(0)
  server.getDelayMs = () => Infinity
  const longWait = countOutcomes(3000, (index) => server.locks.acquire(`a:${index}`))
  const shortWait = countOutcomes(100, (index) =>
    server.locks.acquire(`b:${index}`, { wait: '1s' }),
  )
  await server.time.advance(4999)
  expect([longWait, shortWait]).toEqual([{}, { UNAVAILABLE: 100 }])
  expect(server.log.length).toBeLessThan(100)
  await server.time.advance(2)
  expect(longWait).toEqual({ UNAVAILABLE: 3000 })
})

test('callers whose server stops replying early in their wait get an outage error', async () => {
  const slow = collectEvents('holdfast:slow-acquire')
  const server = createSlowServer(1)
  const { time, locks } = server
  const counts = countOutcomes(1000, (index) => locks.acquire(`a:${index}`, { wait: '1s' }))
  countOutcomes(1, () => locks.acquire('patient', { wait: '1m' }))
  server.getDelayMs = () => Infinity
  await time.advance(5010)
  expect(counts).toEqual({ ok: 32, UNAVAILABLE: 968 })
  expect(slow.map(({ message }) => message)).toEqual([expect.stringContaining('not responding')])
})

test('a fast read does not make slow renewals look like a dead connection', async () => {
  const server = createSlowServer(1)
  const { time, locks } = server
  server.getDelayMs = ({ op }) => (op === 'inspect' ? 0 : 600)
  const held = await time.runUntilSettled(locks.acquire('held', { ttl: '5s' }))
  for (let second = 0; second < 20; second += 1) {
    await time.runUntilSettled(locks.admin.inspect('other'))
    await time.advance(1000)
  }
  expect([held.state, server.resetCount]).toEqual(['held', 0])
})

test('pings do not use up a server that needs a second for each command', async () => {
  const server = createSlowServer(1000)
  const counts = countOutcomes(100, async (index) => {
    await (await server.locks.acquire(`a:${index}`, { ttl: '1h' })).release()
  })
  await server.time.advance(300_000)
  const pings = server.log.filter(({ command }) => getQueueName(command).startsWith('diagnose:'))
  expect(pings.filter(({ at }) => at > server.log[0]!.at + 1000)).toEqual([])
  expect(counts).toEqual({ ok: 100 })
})
