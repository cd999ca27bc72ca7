/** The cases of the detector that depend on a server's uptime, on simulated time. */

import { expect, test } from 'vitest'
import type { Connection } from '../../../src/backends/redis/drivers/connection.ts'
import { NewServerDetector } from '../../../src/backends/redis/topology/new-server-detector.ts'
import { Shard } from '../../../src/backends/redis/topology/server-info.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'
import { trackOutcome } from '../../harness/helpers/world.ts'

/** Returns a detector, and a server whose fields a test can change. */
function setUp(address?: string) {
  const time = simulatedTime()
  const server = { runId: 'a1', uptime: 0, loadedKeys: 0, marker: '', hangs: false, address }
  const failures: { error: Error; afterMs: number }[] = []
  const others: string[] = []
  const respond = async (args: readonly string[]): Promise<unknown> => {
    if (server.hangs) return new Promise(() => {})
    const [, newMarker, startToKeep = ''] = args
    if (newMarker !== undefined)
      return server.marker.startsWith(startToKeep) ? server.marker : (server.marker = newMarker)
    const { runId, uptime, loadedKeys, marker } = server
    const fields = `run_id:${runId} uptime_in_seconds:${uptime} role:master used_memory:1000 rdb_last_load_keys_loaded:${loadedKeys}`
    return [fields.replaceAll(' ', '\r\n'), ['1000', '0'], marker]
  }
  const connection = {
    async run(_script, [key], args) {
      const failure = key === 'key' ? failures.shift() : undefined
      if (!failure) return respond(args)
      await time.advance(failure.afterMs)
      throw failure.error
    },
    runOnNode: (_address, _script, args) => respond(args),
    getSlotOwner: () => server.address,
    getAddresses: () => [server.address!, ...others],
  } as Partial<Connection> as Connection
  const ages: number[] = []
  const looks: { settled: boolean }[] = []
  const detector = new NewServerDetector(time.runtime(), ({ ageMs, pendingEvidence }) => {
    if (pendingEvidence) looks.push(trackOutcome(pendingEvidence))
    else ages.push(ageMs)
  })
  const closing = new AbortController()
  const check = async (key = 'key'): Promise<void> => {
    const shard = new Shard(connection, key, 'holdfast:')
    await detector.examine(shard, await shard.readInfo(), closing.signal)
  }
  return { time, server, detector, failures, others, ages, looks, closing, check }
}

test('a server that has just started gets one second look, within half a second', async () => {
  const { time, server, ages, looks, check } = setUp()
  await check()
  await check()
  await time.advance(400)
  expect(looks).toEqual([{ settled: false }])
  await time.advance(99)
  expect(looks).toMatchObject([{ settled: true }])
  expect([ages, server.marker]).toEqual([[], ''])
})

test("the second look finds an earlier client's marker", async () => {
  const { time, server, ages, check } = setUp()
  await check()
  server.marker = 'a1: 999800'
  await time.advance(499)
  expect(ages).toEqual([200])
})

test('the second look sees through a forward jump of the clock', async () => {
  const { time, server, ages, check } = setUp()
  await check()
  server.marker = 'a1: 990000'
  await time.advance(499)
  expect([ages, server.marker]).toEqual([[0], 'a1: 1000000'])
})

test('a client records the end of the delay, although the clock stands still', async () => {
  const { time, server, ages, check } = setUp()
  server.marker = 'a1: 999500'
  await check()
  await time.advance(1499)
  expect(server.marker).toBe('a1: 999500')
  await time.advance(2)
  expect([ages, server.marker]).toEqual([[500], 'a1: 0'])
})

test("the end of a delay does not replace the next server's marker", async () => {
  const { time, server, ages, check } = setUp()
  server.loadedKeys = 1
  await check()
  await time.advance(1500)
  Object.assign(server, { runId: 'b2', marker: 'b2: 999900' })
  await time.advance(501)
  expect([ages, server.marker]).toEqual([[0, 100], 'b2: 999900'])
})

test('a second look that hangs ends with its connection', async () => {
  const { time, server, looks, closing, check } = setUp()
  await check()
  server.hangs = true
  await time.advance(1000)
  expect(looks).toEqual([{ settled: false }])
  closing.abort()
  await time.flush()
  expect(looks).toMatchObject([{ settled: true }])
})

test('a damaged marker counts as old', async () => {
  const { server, ages, check } = setUp()
  server.marker = 'a1: soon'
  await check()
  expect(ages).toEqual([1_000_000])
})

test.for([
  { what: 'a broken connection keeps', afterMs: 1, ages: [0] },
  { what: 'a shard that hangs loses', afterMs: 1250, ages: [] },
])('$what what the client knows of its former server', async ({ afterMs, ages: expected }) => {
  const { server, failures, ages, check } = setUp()
  server.uptime = 999
  await check()
  server.runId = 'b2'
  failures.push({ error: new Error('Connection is closed.'), afterMs })
  await expect(check('another key')).rejects.toThrow('closed')
  await check('another key')
  expect(ages).toEqual(expected)
})

test.for([
  { message: 'redis: LOADING Redis is loading the dataset', uptime: 5, ages: [0] },
  { message: 'redis: LOADING Redis is loading the dataset', uptime: 999, ages: [] },
  { message: 'redis: LOADING Redis is loading the dataset', uptime: -3600, ages: [0] },
  { message: 'redis: connect ECONNREFUSED', uptime: -3600, ages: [] },
  { message: 'redis: connect ECONNREFUSED', uptime: 5, ages: [] },
])('after $message, a server of $uptime s reports $ages', async ({ message, ...expected }) => {
  const { server, detector, ages, check } = setUp()
  detector.recordFailedConnection(new Error(message))
  server.uptime = expected.uptime
  await check()
  expect(ages).toEqual(expected.ages)
})

test.for([
  { uptime: 2, loadedKeys: 0 },
  { uptime: -3600, loadedKeys: 0 },
  { uptime: 61, loadedKeys: 5 },
])('a server with %o delays nothing', async (fields) => {
  const { server, ages, looks, check } = setUp()
  Object.assign(server, fields)
  await check()
  expect([ages, looks, server.marker]).toEqual([[], [], ''])
})

test.for([
  { what: 'a node that has returned at another address', uptime: 5, hasLeft: true, ages: [0] },
  { what: 'a new node that has received the slot', uptime: 5, hasLeft: false, ages: [] },
  { what: 'an old node that has taken over all slots', uptime: 999, hasLeft: true, ages: [] },
])('in a cluster, $what reports $ages', async ({ uptime, hasLeft, ages: expected }) => {
  const { time, server, others, ages, check } = setUp('10.0.0.1:7000')
  server.uptime = 999
  await check()
  await time.advance(10_000)
  if (!hasLeft) others.push(server.address!)
  Object.assign(server, { runId: 'b2', uptime, address: '10.0.0.2:7000' })
  await check()
  expect(ages).toEqual(expected)
})
