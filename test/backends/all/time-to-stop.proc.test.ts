/**
 * A lock that is taken from its holder stays blocked while that holder stops.
 * `core/lease/retention.test.ts` has the times and each primitive.
 */

import { once } from 'node:events'
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import { connect, type Lease, type Locks } from '../../../src/index.ts'
import { getDependencies } from '../../../src/locks.ts'
import { BACKEND_SERVERS, type BackendServer } from '../../harness/helpers/backend-servers.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'

/** Without a probe or an event, such a lease would be renewed only after minutes. */
const OPTIONS = { ttl: '10m', grace: '1m', logger: { warn() {}, debug() {} } } as const

describe.each(BACKEND_SERVERS)('%s', (kind, start) => {
  let server: BackendServer
  beforeAll(async () => void (server = await start()))
  afterAll(() => server.end())
  const open = (): Locks => closeAfterTest(connect(server.url, OPTIONS))

  /** Opens a client that gives holders a minute to stop, so that a busy machine changes no outcome. */
  function openPatient(): Locks {
    const locks = open()
    Object.assign(getDependencies(locks).client.backend.policy, { timeToStopMs: 60_000 })
    return locks
  }

  /** Checks that the holder is told while its lock is blocked, and that its release frees it. */
  async function expectBlockedUntilRelease(lease: Lease, other: Locks): Promise<void> {
    if (!lease.signal.aborted) await once(lease.signal, 'abort')
    expect((await other.admin.inspect(lease.name))?.holders).toMatchObject([
      { fencingToken: lease.fencingToken },
    ])
    expect(await other.tryAcquire(lease.name)).toBeUndefined()
    expect(await lease.release()).toBe('lost')
  }

  async function expectFree(name: string, locks: Locks): Promise<void> {
    expect(await locks.tryRun(name, () => 'ran')).toMatchObject({ value: 'ran' })
  }

  // The log of `file:` has no retention after a forced release.
  test.skipIf(kind === 'file')('a forced lock is blocked until its release', async () => {
    const [holder, operator] = [open(), openPatient()]
    const lease = await holder.acquire('forced')
    const forcing = operator.admin.forceRelease('forced', lease.fencingToken)
    await expectBlockedUntilRelease(lease, operator)
    await expectFree('forced', operator)
    expect([await forcing, lease.signal.reason.reason]).toEqual([true, 'force-released'])
  })

  test.runIf(['redis', 'etcd', 'postgres'].includes(kind))(
    'a holder of more locks than it probes is told in time too',
    async () => {
      const [holder, operator] = [open(), openPatient()]
      const names = Array.from({ length: 800 }, (_, index) => `many-${index}`)
      const leases = await Promise.all(names.map((name) => holder.acquire(name)))
      // The first may be found by the renewals at the start of the subscription.
      for (const each of leases.slice(-2)) {
        const forcing = operator.admin.forceRelease(each.name, each.fencingToken)
        await expectBlockedUntilRelease(each, operator)
        expect(await forcing).toBe(true)
      }
      await Promise.all(leases.map((lease) => lease.release()))
    },
  )

  test('after close(), a lock is blocked until its release', async () => {
    const [holder, other] = [openPatient(), open()]
    await expectFree('closed', other)
    const lease = await holder.acquire('closed')
    const closing = holder.close()
    await expectBlockedUntilRelease(lease, other)
    await closing
    await expectFree('closed', other)
  })

  test('the read of one retained reader does not grow with the number of readers', async () => {
    const [holder, other] = [openPatient(), open()]
    const readLock = holder.readWriteLock('readers').readLock()
    const leases = await Promise.all([1, 2, 3].map(() => readLock.acquire()))
    const closing = holder.close()
    const inspect = async (retainedToken?: number) => {
      const command = { op: 'inspect', name: 'lock:readers', retainedToken } as const
      const snapshot = await getDependencies(other).client.dispatcher.send(command)
      return snapshot?.holders.map(({ fencingToken, retained }) => retained && fencingToken)
    }
    const tokens = leases.map(({ fencingToken }) => Number(fencingToken)).sort((a, b) => a - b)
    await expect.poll(() => inspect()).toEqual(tokens)
    expect(await inspect(tokens[1])).toEqual([tokens[1]])
    await Promise.all([closing, ...leases.map((lease) => lease.release())])
    await expectFree('readers', other)
  })

  test('a detached lease is free after a forced release', async () => {
    const locks = open()
    const { token, fencingToken } = await locks.acquire('seat', { detached: true, ttl: '10m' })
    expect(await locks.admin.forceRelease('seat', fencingToken)).toBe(true)
    await expectFree('seat', locks)
    await expect(locks.renew('seat', token, '1m')).rejects.toMatchObject({
      reason: 'force-released',
    })
  })

  test('under fake timers, both calls free the lock of a holder that never releases', async () => {
    const [holder, operator] = [open(), open()]
    const { fencingToken } = await holder.acquire('deaf-1')
    await holder.acquire('deaf-2')
    await expectFree('warm-up', operator)
    vi.useFakeTimers()
    onTestFinished(() => void vi.useRealTimers())
    expect(await operator.admin.forceRelease('deaf-1', fencingToken)).toBe(true)
    await expectFree('deaf-1', operator)
    await holder.close()
    await expectFree('deaf-2', operator)
    vi.useRealTimers()
  })
})
