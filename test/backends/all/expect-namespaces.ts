/** The checks of an account that may use only its own namespace. Every backend shares them. */

import { expect } from 'vitest'
import type { Locks } from '../../../src/index.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { DAILY as DAILY_FLAGS, CliSandbox } from '../../harness/helpers/cli.ts'
import { DAILY } from '../../harness/helpers/jobs.ts'

/** Long enough that no lease or request ends because the machine is busy. */
function connectLocks(url: string): Locks {
  return closeAfterTest(connect(url, { ttl: '5m', requestTimeoutMs: 60_000 }))
}

/**
 * Runs every primitive, a job, the operator's methods and the CLI. Call it in a test that is not
 * concurrent, once for each namespace.
 *
 * @param namespace - Text that the `namespace` diagnostic must contain.
 */
export async function expectEverythingWorks(url: string, namespace: string): Promise<void> {
  const [locks, rival] = [connectLocks(url), connectLocks(url)]
  await expectPrimitivesWork(locks, rival)
  await expectAdminWorks(locks, rival)
  await expectCliWorks(url, locks, namespace)
}

async function expectPrimitivesWork(locks: Locks, rival: Locks): Promise<void> {
  const holder = await locks.acquire('mutex')
  await holder.renew()
  expect(await rival.tryAcquire('mutex')).toBeUndefined()
  const controller = new AbortController()
  const cancelled = rival.acquire('mutex', { signal: controller.signal }).catch(() => {})
  await expect.poll(async () => (await locks.admin.inspect('mutex'))?.waiters.length).toBe(1)
  controller.abort()
  await cancelled
  await expect.poll(async () => (await locks.admin.inspect('mutex'))?.waiters.length).toBe(0)
  const waiting = rival.acquire('mutex')
  await expect.poll(async () => (await locks.admin.inspect('mutex'))?.waiters.length).toBe(1)
  await holder.release()
  expect(await (await waiting).release()).toBe('released')

  await locks.run(['first', 'second'], async () => {
    expect(await rival.tryAcquire('second')).toBeUndefined()
  })
  await locks
    .readWriteLock('shared')
    .readLock()
    .run(async () => {
      await rival
        .readWriteLock('shared')
        .readLock()
        .run(() => {})
      expect(await rival.readWriteLock('shared').writeLock().tryAcquire()).toBeUndefined()
    })
  await locks.semaphore('permits', 2).run(() =>
    rival.semaphore('permits', 2).run(async () => {
      expect(await rival.semaphore('permits', 2).tryAcquire()).toBeUndefined()
    }),
  )

  const observer = rival.election('leader').observe()
  expect((await observer.next()).value).toBeUndefined()
  await locks.election('leader').run(async ({ fencingToken }) => {
    expect((await observer.next()).value).toMatchObject({ fencingToken })
  })
  await observer.return?.()

  const { token } = await locks.acquire('detached', { detached: true, ttl: '5m' })
  await rival.renew('detached', token, '5m')
  expect(await rival.release('detached', token)).toBe(true)

  expect(await locks.job('job', DAILY, () => {}).run()).toMatchObject({ status: 'ran' })
  expect(await rival.job('job', DAILY, () => {}).run()).toMatchObject({ status: 'done' })
}

async function expectAdminWorks(locks: Locks, operator: Locks): Promise<void> {
  const lease = await locks.acquire('stuck')
  expect(await Array.fromAsync(operator.admin.list())).toMatchObject([{ name: 'stuck' }])
  const polite = await locks.acquire('polite')
  polite.on('release-requested', () => void polite.release())
  expect(await operator.admin.requestRelease('polite')).toBe(true)
  await operator.admin.forceRelease('stuck', lease.fencingToken)
  await expect(lease.renew()).rejects.toMatchObject({ code: 'LEASE_LOST' })
  expect(await Array.fromAsync(operator.admin.listJobs())).toMatchObject([{ name: 'job' }])
  await operator.admin.removeJob('job')
  expect(await operator.ping({ timeout: '1m' })).toHaveProperty('latencyMs')
}

async function expectCliWorks(url: string, locks: Locks, namespace: string): Promise<void> {
  const sandbox = new CliSandbox(url)
  await locks.acquire('held')
  const [busy, job, list, doctor] = await Promise.all([
    sandbox.sh('held', 'true', '-n', '-E', '9').ended,
    sandbox.sh('report', 'true', ...DAILY_FLAGS).ended,
    sandbox.start(['ls', '--url', url]).ended,
    sandbox.start(['doctor', '--json', '--url', url]).ended,
  ])
  expect([busy, job, list, doctor]).toMatchObject([9, 0, 0, 0].map((code) => ({ code })))
  expect(list.stdout).toContain('held')
  expect(await locks.job('report', DAILY, () => {}).run()).toMatchObject({ status: 'done' })
  expect((JSON.parse(doctor.stdout) as { diagnostics: unknown }).diagnostics).toContainEqual({
    severity: 'ok',
    check: 'namespace',
    message: expect.stringContaining(namespace) as string,
  })
}

/** Expects the clients of two URLs to share neither locks, nor tokens, nor the records of jobs. */
export async function expectSeparateNamespaces(url: string, otherUrl: string): Promise<void> {
  const [locks, other, otherRival] = [
    connectLocks(url),
    connectLocks(otherUrl),
    connectLocks(otherUrl),
  ]
  const held = await otherRival.acquire('separate')
  await locks.run('separate', { wait: 0 }, async (lease) => {
    // The enclosing lock has the same name, but this is not a self-deadlock.
    await expect(other.acquire('separate', { wait: 0 })).rejects.not.toThrow(/deadlock/)
    await held.release()
    expect(await other.admin.inspect('separate')).toBeUndefined()
    expect(await Array.fromAsync(other.admin.list('separate'))).toEqual([])
    await other.run('separate', { wait: 0 }, () => {})
    await lease.renew()
  })

  const { token } = await locks.acquire('separate', { detached: true, ttl: '5m' })
  expect(await other.release('separate', token)).toBe(false)
  expect(await locks.release('separate', token)).toBe(true)

  for (const client of [locks, other]) {
    expect(await client.job('separate', DAILY, () => {}).run()).toMatchObject({ status: 'ran' })
  }
}
