/** Which check the reply to a script waits for, on simulated time. */

import { expect, test } from 'vitest'
import type { Connection } from '../../../src/backends/redis/drivers/connection.ts'
import { ServerChecks } from '../../../src/backends/redis/topology/server-checks.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'

/** Returns the checks of a cluster connection, whose requests the test answers one by one. */
async function setUp() {
  const time = simulatedTime()
  const server = { address: 'a:1', role: 'master', refusal: undefined as Error | undefined }
  const inFlight = new Map<string, PromiseWithResolvers<unknown>>()
  const enqueue = (name: string): Promise<unknown> => {
    const request = Promise.withResolvers()
    inFlight.set(name, request)
    return request.promise
  }
  let checkCount = 0
  const connection = {
    run: (_script, [key]) => enqueue(key!),
    runOnNode: () => enqueue(`check ${(checkCount += 1)}`),
    getSlotOwner: () => server.address,
  } as Partial<Connection> as Connection
  const checks = new ServerChecks(connection, time.runtime(), 'holdfast:', async () => {
    if (server.refusal) throw server.refusal
  })
  const outcomes: string[] = []
  const send = (...names: string[]): void => {
    for (const name of names)
      checks.run({ source: '' }, [name], []).then(
        () => outcomes.push(name),
        () => outcomes.push(`${name} failed`),
      )
  }
  /** Answers these requests, and returns the outcomes that callers have received since. */
  const answer = async (...names: string[]): Promise<string[]> => {
    for (const name of names) {
      inFlight.get(name)!.resolve([`role:${server.role}`, ['1000', '0'], ''])
      inFlight.delete(name)
      await time.flush()
    }
    return outcomes.splice(0)
  }
  send('first')
  expect(await answer('first')).toEqual([])
  expect(await answer('check 1')).toEqual(['first'])
  return { time, server, inFlight, checks, send, answer }
}

test('a script that was sent to a checked server does not wait for a later check', async () => {
  const { time, inFlight, send, answer } = await setUp()
  send('a', 'b')
  await time.advance(3000)
  send('c')
  expect([...inFlight.keys()]).toEqual(['a', 'b', 'c', 'check 2'])
  expect([await answer('a'), await answer('b')]).toEqual([['a'], ['b']])
})

test.for([1000, 3_600_000])('after %i idle ms, scripts wait for one new check', async (idleMs) => {
  const { time, inFlight, send, answer } = await setUp()
  await time.advance(idleMs)
  send('a', 'b')
  expect([...inFlight.keys()]).toEqual(['a', 'check 2', 'b'])
  expect(await answer('a', 'b')).toEqual([])
  expect(await answer('check 2')).toEqual(['a', 'b'])
})

test('a script behind a check in flight waits for no later one', async () => {
  const { time, send, answer } = await setUp()
  await time.advance(1000)
  send('a', 'b')
  await time.advance(3000)
  expect(await answer('a', 'check 2')).toEqual(['a'])
  send('c')
  expect(await answer('b')).toEqual(['b'])
  expect([await answer('c'), await answer('check 3')]).toEqual([[], ['c']])
})

test('a script does not rely on a check that has been in flight for a second', async () => {
  const { time, send, answer } = await setUp()
  await time.advance(1000)
  send('a')
  await time.advance(1000)
  send('b')
  expect(await answer('a', 'check 2', 'b')).toEqual(['a'])
  expect(await answer('check 3')).toEqual(['b'])
})

test.for(['a lost node', 'a failed script', 'a redirect'])(
  'after %s, the scripts in flight wait for a new check',
  async (event) => {
    const { server, inFlight, checks, send, answer } = await setUp()
    send('other', 'a', 'b')
    if (event === 'a lost node') checks.forgetAll()
    else if (event === 'a redirect') server.address = 'b:1'
    else inFlight.get('other')!.reject(new Error('READONLY You cannot write against a replica'))
    expect(await answer('a', 'b')).toEqual(event === 'a failed script' ? ['other failed'] : [])
    expect(await answer('check 2')).toEqual(['a', 'b'])
  },
)

test('a redirected script does not rely on an old check of its new node', async () => {
  const { time, server, send, answer } = await setUp()
  await time.advance(3_600_000)
  server.address = 'b:1'
  send('a')
  await answer('check 2')
  server.address = 'a:1'
  expect([await answer('a'), await answer('check 3')]).toEqual([[], ['a']])
})

test('a script behind the check of a replica waits, because a promotion may lie between', async () => {
  const { time, server, send, answer } = await setUp()
  await time.advance(1000)
  send('a', 'b')
  server.role = 'slave'
  expect(await answer('a', 'check 2', 'b')).toEqual([])
  server.role = 'master'
  expect(await answer('check 3')).toEqual(['a', 'b'])
})

test('no script behind a check that refuses the server has a result', async () => {
  const { time, server, send, answer } = await setUp()
  await time.advance(1000)
  send('a', 'b')
  server.refusal = new Error('unsafe')
  expect(await answer('a', 'check 2', 'b')).toEqual(['a failed'])
  expect(await answer('check 3')).toEqual(['b failed'])
})
