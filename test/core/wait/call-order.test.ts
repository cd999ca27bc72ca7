/** The waiting calls of one client keep their order, whatever happens to their requests. */

import { describe, expect, test } from 'vitest'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import type { Backend } from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors/errors.ts'
import type { AcquireOptions, Locks } from '../../../src/index.ts'
import { createWorld, trackOutcome } from '../../harness/helpers/world.ts'
import type { Fault, FaultPlan } from '../../harness/proxies/faulty-backend.ts'

const REFUSED: Fault = { fail: new BackendError('UNAVAILABLE', 'connect ECONNREFUSED') }
const SILENT: Fault = { lose: 'request', silent: true }

type Work = (lease: { fencingToken: bigint | undefined }) => unknown
type Run = (locks: Locks, options: AcquireOptions, work: Work, n: number) => Promise<unknown>

const PRIMITIVES: Record<string, { run: Run; block: (locks: Locks) => Promise<Releasable> }> = {
  'a mutex': {
    run: (locks, options, work) => locks.run('a', options, work),
    block: (locks) => locks.acquire('a'),
  },
  'a semaphore': {
    run: (locks, options, work) => locks.semaphore('a', 3).run(options, work),
    block: (locks) => locks.semaphore('a', 3).acquire({ permits: 3 }),
  },
  'readers and writers': {
    run: (locks, options, work, n) =>
      locks.readWriteLock('a')[n % 2 ? 'readLock' : 'writeLock']().run(options, work),
    block: (locks) => locks.acquire('a'),
  },
  'multi-locks': {
    run: (locks, options, work, n) =>
      locks.run(['a', `b${n}`], options, (lease) =>
        work({ fencingToken: lease.fencingTokens.get('a') }),
      ),
    block: (locks) => locks.acquire('a'),
  },
}

interface Releasable {
  release(): Promise<unknown>
}

/** A client whose link can fail, and whose server can be replaced by an empty one. */
function createClient(run: Run = PRIMITIVES['a mutex']!.run) {
  const link: { plan: FaultPlan; server?: Backend } = { plan: () => undefined }
  const world = createWorld({
    plan: (...args) => link.plan(...args),
    wrap: (backend) => ({ ...backend, execute: (all) => (link.server ?? backend).execute(all) }),
  })
  const served: number[] = []
  const tokens: number[] = []
  const calls: { error?: unknown }[] = []
  const call = async (count: number, options: AcquireOptions = { wait: '10m' }) => {
    for (let left = count; left > 0; left -= 1) {
      const number = calls.length
      const work: Work = ({ fencingToken }) => (
        served.push(number),
        (tokens[number] = Number(fencingToken))
      )
      calls.push(trackOutcome(run(world.locks, options, work, number)))
      await world.time.advance(70)
    }
  }
  const expectAllInOrder = async () => {
    await world.time.advance(30_000)
    expect(calls.filter(({ error }) => error)).toEqual([])
    // Calls that hold the lock together can start in either order, but are granted in token order.
    expect(served.toSorted((a, b) => tokens[a]! - tokens[b]!)).toEqual([...calls.keys()])
  }
  const loseData = () => void (link.server = memoryBackend({ clocks: world.serverRuntime }))
  return { ...world, link, served, calls, call, expectAllInOrder, loseData }
}

describe.each(Object.entries(PRIMITIVES))('%s', (_, { run, block }) => {
  describe.each([
    ['refuses connections', REFUSED],
    ['is silent', SILENT],
  ])('if the server %s', (__, fault) => {
    test.each([16, 50])('%i calls from the outage run in order', async (count) => {
      const { time, link, call, expectAllInOrder } = createClient(run)
      link.plan = () => fault
      await call(count)
      await time.advance(6000)
      link.plan = () => undefined
      await call(5)
      await expectAllInOrder()
    })

    test.each([4000, 150_000])('queued calls keep their order through %i ms', async (outageMs) => {
      const { time, peer, link, call, expectAllInOrder } = createClient(run)
      const holder = await block(peer.locks)
      await call(12)
      link.plan = () => fault
      await holder.release()
      await call(4)
      await time.advance(outageMs)
      link.plan = () => undefined
      await call(4)
      await expectAllInOrder()
    })
  })

  test('queued calls keep their order through a data loss, and new calls follow', async () => {
    const { time, peer, call, loseData, expectAllInOrder } = createClient(run)
    await block(peer.locks)
    await call(16)
    loseData()
    await time.advance(600)
    await call(4)
    await expectAllInOrder()
  })
})

test('a call whose request arrives late is not overtaken', async () => {
  const { link, call, expectAllInOrder } = createClient()
  link.plan = (op, _, n) => (op === 'acquire' && n === 1 ? { requestMs: 500 } : undefined)
  await call(4)
  await expectAllInOrder()
})

test('a lost request neither is overtaken, nor makes later calls wait for its timeout', async () => {
  const { link, call, served } = createClient()
  link.plan = (op, _, n) => (op === 'acquire' && n === 1 ? SILENT : undefined)
  await call(1)
  await call(3, { wait: 500 })
  expect(served).toEqual([0, 1, 2, 3])
})

test('after an outage, a new call ends the hang of the first one', async () => {
  const { time, link, call, served } = createClient()
  link.plan = () => SILENT
  await call(3)
  await time.advance(11_000)
  link.plan = () => undefined
  await call(1, { wait: 500 })
  expect(served).toEqual([0, 1, 2, 3])
})

test('without a wait, a call that has to rejoin still outlasts the request timeout', async () => {
  const { time, peer, link, call, expectAllInOrder } = createClient()
  const holder = await peer.locks.acquire('a')
  link.plan = (op, _, n) => (op === 'acquire' && n === 1 ? SILENT : undefined)
  await call(1, { wait: '20s' })
  await call(1, {})
  link.plan = (op) => (op === 'acquire' ? REFUSED : undefined)
  await time.advance(15_000)
  link.plan = () => undefined
  await holder.release()
  await expectAllInOrder()
})

test('a new call does not overtake one whose loss is still unnoticed', async () => {
  const { peer, call, loseData, expectAllInOrder } = createClient()
  await peer.locks.acquire('a')
  await call(2)
  loseData()
  await call(2)
  await expectAllInOrder()
})

test('in an outage, each call is sent once, and only the first retries', async () => {
  const { time, link, call, calls, ...client } = createClient()
  const tokens = new Set<string | undefined>()
  link.plan = (op, { ownerToken }) => (op === 'acquire' && tokens.add(ownerToken), REFUSED)
  await call(30)
  await time.advance(20_000)
  expect(calls.filter(({ error }) => error)).toEqual([])
  expect(tokens.size).toBeLessThan(30 + 5)
  link.plan = () => undefined
  await client.expectAllInOrder()
})

test('a call that gives up in an outage passes its turn on', async () => {
  const { time, link, call, calls, served } = createClient()
  link.plan = () => REFUSED
  await call(1, { wait: '1s' })
  await call(1, { wait: '1m' })
  await call(1, { wait: '2s' })
  await call(1, {})
  await call(1, { wait: '1m' })
  await time.advance(6000)
  link.plan = () => undefined
  await time.advance(3000)
  expect(served).toEqual([1, 4])
  for (const index of [0, 2, 3])
    expect(calls[index]!.error).toMatchObject({
      code: 'UNAVAILABLE',
      message: expect.stringContaining('ECONNREFUSED'),
    })
})

test('a wait that ends just after a data loss names it, because the lock is not busy', async () => {
  const { time, locks, peer, call, calls, loseData } = createClient()
  await peer.locks.acquire('a')
  await call(2, { wait: '2s' })
  loseData()
  await time.advance(1000)
  const refused = trackOutcome(locks.tryAcquire('a'))
  await time.advance(1000)
  for (const { error } of [...calls, refused])
    expect(error).toMatchObject({
      code: 'UNAVAILABLE',
      message: expect.stringContaining('has lost the queue of this lock'),
    })
})
