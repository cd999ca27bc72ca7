import { expect, test } from 'vitest'
import { HOUR_MS } from '../../src/util/time-units.ts'
import { collectWarnings, createWorld, trackOutcome } from '../harness/helpers/world.ts'

const NAMES = Array.from({ length: 110 }, (_, id) => `order:${id}`)

test('many slow names hide no deadlock, and slow waits are logged again an hour later', async () => {
  const warnings = collectWarnings()
  const { time, locks, peer } = createWorld()
  for (const total of [101, 202]) {
    const leases = await Promise.all(NAMES.map((name) => peer.locks.acquire(name)))
    for (const name of NAMES) trackOutcome(locks.run(name, () => {}))
    await time.advance(8000)
    trackOutcome(locks.run('cart', () => locks.run('cart', { wait: '8s' }, () => {})))
    await Promise.all(leases.map((lease) => lease.release()))
    await time.advance(2 * HOUR_MS)
    expect(warnings).toHaveLength(total)
    expect(warnings.at(-1)).toContain('SELF_DEADLOCK')
  }
})

test('a mismatched semaphore limit is logged for 100 names in each hour', async () => {
  const warnings = collectWarnings()
  const { time, locks, peer } = createWorld()
  for (const total of [100, 200]) {
    for (const name of NAMES) {
      const lease = await peer.locks.semaphore(name, 3).acquire()
      await locks.semaphore(name, 1).tryAcquire()
      await lease.release()
    }
    await time.advance(HOUR_MS + 1)
    expect(warnings).toHaveLength(total)
  }
})
