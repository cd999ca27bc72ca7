/** Detached leases across real processes, on every backend. */

import { expect, test } from 'vitest'
import { eventually } from '../harness/clocks/host-clock.ts'
import { connect } from '../harness/connect.ts'
import { BACKEND_SERVERS } from '../harness/helpers/backend-servers.ts'
import { TIMED_OUT } from '../harness/helpers/busy-errors.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { startWorkers } from '../harness/helpers/workers.ts'

test.for(BACKEND_SERVERS)(
  '%s: a detached lease outlives its killed owner, and one of the racing releases frees it',
  async ([, start]) => {
    const { url } = closeAfterTest(await start())
    const locks = closeAfterTest(connect(url, { requestTimeoutMs: 20_000 }))
    const [owner, ...racers] = await startWorkers(3, url)
    const first = await locks.acquire('seat')
    const granted = owner!.evaluate(async (context) => {
      const lease = await context.locks.acquire('seat', { detached: true, ttl: '10m' })
      return lease.token
    })
    await eventually(
      async () => (await locks.admin.inspect('seat'))?.waiterCount === 1,
      'the waiter',
    )
    await first.release()
    const token = await granted
    await owner!.kill()

    await expect(locks.acquire('seat', { wait: '500ms' })).rejects.toMatchObject(TIMED_OUT)
    const { fencingToken } = await locks.renew('seat', token, '20m')
    const holder = (await locks.admin.inspect('seat'))?.holders[0]
    expect(holder).toMatchObject({ fencingToken, owner: { detached: true } })
    expect(holder?.remainingMs).toBeGreaterThan(15 * 60_000)

    const next = locks.acquire('seat', { wait: '1m' })
    const releases = racers.map((racer) =>
      racer.evaluate(async (context, secret) => {
        const renewal = context.locks.renew('seat', secret, '30m').catch(() => {})
        const isReleased = await context.locks.release('seat', secret)
        await renewal
        return isReleased
      }, token),
    )
    expect((await Promise.all(releases)).filter(Boolean)).toHaveLength(1)
    expect((await next).fencingToken).toBeGreaterThan(fencingToken)
    await expect(locks.renew('seat', token, '1m')).rejects.toMatchObject({ code: 'LEASE_LOST' })
    expect(await locks.release('seat', token)).toBe(false)
    expect(await (await next).release()).toBe('released')
  },
)
