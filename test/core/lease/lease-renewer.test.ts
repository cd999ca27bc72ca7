import { expect, test } from 'vitest'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import { connect } from '../../../src/connect/connect.ts'
import type { Backend } from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors/errors.ts'
import type { Locks } from '../../../src/locks.ts'
import { type SimulatedTime, simulatedTime } from '../../../src/testing/simulated.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { interceptCommands, bindCommands } from '../../harness/helpers/commands.ts'

interface Fixture {
  readonly time: SimulatedTime
  readonly locks: Locks
  readonly backend: Backend
  /** The number of renewals in each batch. */
  readonly batchSizes: number[]
}

/** A process directly on a backend. `renew` can replace the backend's own renewal. */
function setUp(renew?: Parameters<typeof interceptCommands>[1]['renew']): Fixture {
  const time = simulatedTime()
  const backend = memoryBackend({ clocks: time.runtime() })
  const batchSizes: number[] = []
  const intercepted = interceptCommands(backend, renew ? { renew } : {})
  const recording: Backend = {
    ...intercepted,
    execute: (commands) => {
      const renewals = commands.filter(({ op }) => op === 'renew')
      if (renewals.length > 0) batchSizes.push(renewals.length)
      return intercepted.execute(commands)
    },
  }
  const locks = closeAfterTest(connect(recording, { runtime: time.runtime(), ttl: '30s' }))
  return { time, locks, backend, batchSizes }
}

const names = Array.from({ length: 20 }, (_, index) => `name ${index}`)

test('all leases that are due are renewed in one batch', async () => {
  const { time, locks, batchSizes } = setUp()
  const leases = await Promise.all(names.map((name) => locks.acquire(name)))
  const longLeases = await Promise.all(
    ['a', 'b'].map((name) => locks.acquire(name, { ttl: '36s' })),
  )
  await time.advance(9001)
  expect(batchSizes).toEqual([22])
  for (const lease of leases) expect(lease.remainingMs).toBeGreaterThan(26_900)
  for (const lease of longLeases) expect(lease.remainingMs).toBeGreaterThan(32_300)
})

test('each lease in a batch receives its own result', async () => {
  const { time, locks, backend } = setUp()
  const leases = await Promise.all(names.map((name) => locks.acquire(name)))
  const [, forceReleased] = leases
  expect(
    await bindCommands(backend).forceRelease(
      `lock:${forceReleased!.name}`,
      Number(forceReleased!.fencingToken),
    ),
  ).toBe(true)
  await time.advance(9001)
  expect(leases.map(({ state }) => state)).toEqual(
    names.map((_, index) => (index === 1 ? 'lost' : 'held')),
  )
})

test('a failed renewal suspends only its own lease, and the next renewal restores it', async () => {
  let isDown = true
  const { time, locks } = setUp(({ ref }, next) =>
    isDown && ref.name !== 'lock:name 7'
      ? Promise.reject(new BackendError('UNAVAILABLE', 'for once'))
      : next(),
  )
  const leases = await Promise.all(names.map((name) => locks.acquire(name)))
  await time.advance(9001)
  expect(leases.map(({ state }) => state)).toEqual(
    names.map((_, index) => (index === 7 ? 'held' : 'suspended')),
  )
  isDown = false
  await time.advance(5000)
  expect(new Set(leases.map(({ state }) => state))).toEqual(new Set(['held']))
})

test('a renewal without a reply suspends only its own lease, and a late reply restores it', async () => {
  let isDelayed = true
  const { time, locks } = setUp(async ({ ref }, next) => {
    const renewal = await next()
    if (isDelayed && ref.name !== 'lock:name 7') await sleep(time, 6000)
    return renewal
  })
  const leases = await Promise.all(names.map((name) => locks.acquire(name)))
  await time.advance(14_001)
  expect(leases.map(({ state }) => state)).toEqual(
    names.map((_, index) => (index === 7 ? 'held' : 'suspended')),
  )
  isDelayed = false
  await time.advance(1001)
  expect(new Set(leases.map(({ state }) => state))).toEqual(new Set(['held']))
})

function sleep(time: SimulatedTime, ms: number): Promise<void> {
  return new Promise((resolve) => void time.runtime().after(ms, resolve))
}
