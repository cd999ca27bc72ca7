/** A retry that is sleeping wakes when the server is back. */

import { expect, test } from 'vitest'
import { BackendError } from '../../../src/errors/errors.ts'
import { DAILY } from '../../harness/helpers/jobs.ts'
import {
  collectWarnings,
  createWorld,
  trackOutcome,
  type World,
} from '../../harness/helpers/world.ts'
import type { CallKind } from '../../harness/proxies/faulty-backend.ts'

const REFUSED = { fail: new BackendError('UNAVAILABLE', 'the connection was refused') }

/** Each case starts an outage with `fail`, and returns a check of whether it has recovered. */
const CASES = Object.entries<(world: World, fail: () => void) => Promise<() => unknown>>({
  async 'an acquisition'({ locks }, fail) {
    fail()
    const outcome = trackOutcome(locks.acquire('a', { wait: '1h' }))
    return () => outcome.value
  },
  async 'a release'({ locks, isFree }, fail) {
    const lease = await locks.acquire('a')
    fail()
    await lease.release()
    return () => isFree('a')
  },
  async 'a renewal'({ locks, time }, fail) {
    const lease = await locks.acquire('a', { ttl: '2m' })
    fail()
    await time.advance(40_000)
    return () => lease.state === 'held'
  },
  async 'a campaign'({ locks }, fail) {
    fail()
    const candidate = locks.election('a').campaign({ onStartedLeading() {} })
    return () => candidate.isLeader
  },
  async 'the read of a job'({ locks }, fail) {
    fail()
    const outcome = trackOutcome(locks.job('a', DAILY, () => {}).run({ wait: '1h' }))
    return () => outcome.value
  },
  async 'the record of a job'({ locks }, fail) {
    const outcome = trackOutcome(locks.job('a', DAILY, fail).run())
    return () => outcome.value
  },
})

test.for(CASES)('%s resumes within 300 ms of the end of an outage', async ([, start]) => {
  collectWarnings()
  for (const outageMs of [10_000, 10_400, 10_800, 11_200]) {
    let isDown = false
    const world = createWorld({ ttl: '10m', plan: () => (isDown ? REFUSED : undefined) })
    const hasRecovered = await start(world, () => (isDown = true))
    await world.time.advance(outageMs)
    expect(await hasRecovered()).toBeFalsy()
    isDown = false
    await world.time.advance(300)
    expect(await hasRecovered()).toBeTruthy()
  }
})

test('the end of each later outage is noticed as quickly as that of the first', async () => {
  collectWarnings()
  let isDown = false
  const { time, locks } = createWorld({ plan: () => (isDown ? REFUSED : undefined) })
  for (const name of ['a', 'b', 'c', 'd']) {
    isDown = true
    const outcome = trackOutcome(locks.acquire(name, { wait: '1h', ttl: '10m' }))
    await time.advance(10_000)
    isDown = false
    await time.advance(300)
    expect(outcome.value).toBeDefined()
  }
})

test('after a timeout, a retry is sent within 300 ms', async () => {
  const sentAt: number[] = []
  const { time, locks } = createWorld({
    plan(op) {
      if (op !== 'release') return undefined
      sentAt.push(time.now)
      return { lose: 'request', silent: true }
    },
  })
  void (await locks.acquire('a', { ttl: '10m' })).release()
  await time.advance(60_000)
  expect(sentAt.at(-1)! - sentAt.at(-2)!).toBeLessThan(5300)
})

test('all callers share one probe, and a server that only serves reads does not wake them', async () => {
  collectWarnings()
  const { time, locks, calls } = createWorld({
    plan: (op) => (op === 'inspect' ? undefined : REFUSED),
  })
  const count = (op: CallKind): number => calls.filter((call) => call === op).length
  for (let index = 0; index < 20; index += 1)
    trackOutcome(locks.acquire(`${index}`, { wait: '1h' }))
  await time.advance(6000)
  calls.length = 0
  await time.advance(4000)
  expect(count('inspect')).toBeLessThanOrEqual(4 * 4)
  expect(count('release')).toBeLessThanOrEqual(20 * 4)
})
