/** Detached leases between real processes, some of which are killed or run in a sandbox. */

import { expect, test } from 'vitest'
import { until } from '../../harness/clocks/host-clock.ts'
import { TIMED_OUT } from '../../harness/helpers/busy-errors.ts'
import { requireSandbox } from '../../harness/helpers/sandbox.ts'
import {
  createTempDirectory,
  startWorker,
  startWorkers,
  type Worker,
} from '../../harness/helpers/workers.ts'

function acquireDetached(worker: Worker): Promise<string> {
  return worker.evaluate(
    async ({ locks }) => (await locks.acquire('a', { detached: true, ttl: '10m' })).token,
  )
}

const tryAcquire = (worker: Worker): Promise<boolean> =>
  worker.evaluate((context) => context.tryAcquire('a'))

const release = (worker: Worker, token: string): Promise<boolean> =>
  worker.evaluate(({ locks }, secret) => locks.release('a', secret), token)

function waitForWaiters(worker: Worker, count: number): Promise<void> {
  const countWaiters = (): Promise<number | undefined> =>
    worker.evaluate(async ({ locks }) => (await locks.admin.inspect('a'))?.waiters.length)
  return until(async () => (await countWaiters()) === count)
}

test('a detached lease survives kill -9 of a process that had a child', async () => {
  const [owner, other] = await startWorkers(2, `file:${createTempDirectory()}`)
  // The child exits when its parent's end of the pipe closes.
  await owner!.evaluate(() => void process.getBuiltinModule('node:child_process').spawn('cat'))
  const token = await acquireDetached(owner!)
  await owner!.kill()
  const waiting = other!.evaluate(({ locks }) => locks.acquire('a', { wait: '500ms' }))
  await expect(waiting).rejects.toMatchObject(TIMED_OUT)
  expect(await tryAcquire(other!)).toBe(false)
  expect(await release(other!, token)).toBe(true)
  expect(await tryAcquire(other!)).toBe(true)
})

test('a detached waiter that is killed after its promotion is removed at once', async () => {
  const [holder, waiter] = await startWorkers(2, `file:${createTempDirectory()}`)
  const token = await acquireDetached(holder!)
  acquireDetached(waiter!).catch(() => {})
  await waitForWaiters(holder!, 1)
  await waiter!.pause()
  await release(holder!, token)
  await waiter!.kill()
  expect(await tryAcquire(holder!)).toBe(true)
})

test('a waiter behind a detached lease is granted the lock when the lease expires', async () => {
  const [owner, waiter] = await startWorkers(2, `file:${createTempDirectory()}`)
  await owner!.evaluate(({ locks }) => locks.acquire('a', { detached: true, ttl: '500ms' }))
  await owner!.kill()
  await expect(acquireDetached(waiter!)).resolves.toBeTypeOf('string')
})

test('sandboxed processes pass on a detached lease whose owner was killed', async ({ skip }) => {
  const commandPrefix = requireSandbox(skip, 'codex')
  const url = `file:${createTempDirectory()}`
  const start = (): Promise<Worker> => startWorker(url, {}, { commandPrefix })
  const [owner, waiter, releaser] = await Promise.all([start(), start(), start()])
  const token = await acquireDetached(owner)
  await owner.kill()
  expect(await tryAcquire(releaser)).toBe(false)
  const granted = acquireDetached(waiter)
  await waitForWaiters(releaser, 1)
  expect(await release(releaser, token)).toBe(true)
  expect(await release(releaser, await granted)).toBe(true)
})
