import { expect, test } from 'vitest'
import { closeAfterTest } from '../../helpers/cleanup.ts'
import { interceptCommands, bindCommands } from '../../helpers/commands.ts'
import type { Backend } from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors.ts'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import type { Locks } from '../../../src/locks.ts'
import { connect } from '../../../src/connect.ts'
import type { SimulatedTime } from '../../../src/testing/simulated.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'

interface Crowd {
  readonly time: SimulatedTime
  readonly locks: Locks
  readonly backend: Backend
  /** How many entries each request renewed. */
  readonly sizes: number[]
}

/** A process directly on a backend. `renew` can replace the backend's own renewal. */
function crowd(renew?: Parameters<typeof interceptCommands>[1]['renew']): Crowd {
  const time = simulatedTime()
  const backend = memoryBackend({ clocks: time.runtime() })
  const sizes: number[] = []
  const near = interceptCommands(backend, renew ? { renew } : {})
  const noted: Backend = {
    ...near,
    execute: (commands) => {
      const renewals = commands.filter(({ op }) => op === 'renew')
      if (renewals.length > 0) sizes.push(renewals.length)
      return near.execute(commands)
    },
  }
  const locks = closeAfterTest(connect(noted, { runtime: time.runtime() }))
  return { time, locks, backend, sizes }
}

const names = Array.from({ length: 20 }, (_, index) => `name ${index}`)

test('all entries that are due are renewed in one request', async () => {
  const { time, locks, sizes } = crowd()
  const leases = await Promise.all(names.map((name) => locks.acquire(name)))
  const long = await Promise.all(['a', 'b'].map((name) => locks.acquire(name, { ttl: '36s' })))
  await time.advance(9001)
  expect(sizes).toEqual([22])
  for (const lease of leases) expect(lease.remainingMs).toBeGreaterThan(26_900)
  for (const lease of long) expect(lease.remainingMs).toBeGreaterThan(32_300)
})

test('each hears its own answer', async () => {
  const { time, locks, backend } = crowd()
  const leases = await Promise.all(names.map((name) => locks.acquire(name)))
  const [, evicted] = leases
  expect(
    await bindCommands(backend).forceRelease(
      `lock:${evicted!.name}`,
      Number(evicted!.fencingToken),
    ),
  ).toBe(true)
  await time.advance(9001)
  expect(leases.map(({ state }) => state)).toEqual(
    names.map((_, index) => (index === 1 ? 'lost' : 'held')),
  )
})

test('a renewal that fails puts its own lease into doubt, and the next one takes it away', async () => {
  let isAway = true
  const { time, locks } = crowd(({ ref }, next) =>
    isAway && ref.name !== 'lock:name 7'
      ? Promise.reject(new BackendError('UNAVAILABLE', 'for once'))
      : next(),
  )
  const leases = await Promise.all(names.map((name) => locks.acquire(name)))
  await time.advance(9001)
  expect(leases.map(({ state }) => state)).toEqual(
    names.map((_, index) => (index === 7 ? 'held' : 'suspended')),
  )
  isAway = false
  await time.advance(5000)
  expect(new Set(leases.map(({ state }) => state))).toEqual(new Set(['held']))
})

test('a renewal that is not answered puts its own lease into doubt; a late answer is still heard', async () => {
  let hold = true
  const { time, locks } = crowd(async ({ ref }, next) => {
    const renewal = await next()
    if (hold && ref.name !== 'lock:name 7') await sleep(time, 6000)
    return renewal
  })
  const leases = await Promise.all(names.map((name) => locks.acquire(name)))
  await time.advance(14_001)
  expect(leases.map(({ state }) => state)).toEqual(
    names.map((_, index) => (index === 7 ? 'held' : 'suspended')),
  )
  hold = false
  await time.advance(1001)
  expect(new Set(leases.map(({ state }) => state))).toEqual(new Set(['held']))
})

function sleep(time: SimulatedTime, ms: number): Promise<void> {
  return new Promise((resolve) => void time.runtime().after(ms, resolve))
}
