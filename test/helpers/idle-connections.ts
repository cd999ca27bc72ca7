/** Uses locks whose idle connections are forgotten by a firewall: nothing arrives any more, and nobody is told. */
import { expect } from 'vitest'
import type { Locks } from '../../src/index.ts'
import type { Proxy } from '../../verify/torture/wire.ts'

/** A try, a waiter and a nightly job need some more time then, and still get what they ask for. */
export async function outlivesForgottenConnections(
  locks: Locks,
  wire: Proxy,
  job: string,
): Promise<void> {
  const first = await locks.acquire('a')
  const second = locks.acquire('a')
  await expect.poll(async () => (await locks.inspect('a'))?.waiters.length).toBe(1)
  wire.deaden()
  expect(await locks.tryAcquire('a')).toBeUndefined()
  await first.release()
  const next = await second
  wire.deaden()
  expect(await locks.once(job, { every: '1h' }, () => 'ran')).toMatchObject({ ran: true })
  expect(await next.release()).toBe('released')
}
