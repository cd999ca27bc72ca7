/** A scenario in which a firewall silently drops idle connections. */
import { expect } from 'vitest'
import type { Locks } from '../../src/index.ts'
import type { Proxy } from '../../harness/proxies/tcp-proxy.ts'

/** Checks that `tryAcquire`, a waiter and a scheduled job all succeed after a connection drop. */
export async function expectSurvivesDroppedConnections(
  locks: Locks,
  proxy: Proxy,
  jobName: string,
): Promise<void> {
  const first = await locks.acquire('a')
  const second = locks.acquire('a')
  await expect.poll(async () => (await locks.inspect('a'))?.waiters.length).toBe(1)
  proxy.deaden()
  expect(await locks.tryAcquire('a')).toBeUndefined()
  await first.release()
  const next = await second
  proxy.deaden()
  expect(await locks.job(jobName, { every: '1h' }, () => {}).run()).toMatchObject({ status: 'ran' })
  expect(await next.release()).toBe('released')
}
