/** A scenario in which a firewall silently drops idle connections. */

import { expect } from 'vitest'
import type { Locks } from '../../../src/index.ts'
import type { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { DAILY } from './jobs.ts'

/** Checks that `tryAcquire`, a waiter and a scheduled job all succeed after a connection drop. */
export async function expectSurvivesDroppedConnections(
  locks: Locks,
  proxy: TcpProxy,
  jobName: string,
): Promise<void> {
  const first = await locks.acquire('a')
  const second = locks.acquire('a')
  await expect.poll(async () => (await locks.admin.inspect('a'))?.waiters.length).toBe(1)
  proxy.blackholeOpen()
  expect(await locks.tryAcquire('a')).toBeUndefined()
  await first.release()
  const next = await second
  proxy.blackholeOpen()
  expect(await locks.job(jobName, DAILY, () => {}).run()).toMatchObject({ status: 'ran' })
  expect(await next.release()).toBe('released')
}
