/** Runs contended critical sections on several connections while a test injects server faults. */

import { setTimeout as sleep } from 'node:timers/promises'
import { expect, onTestFinished } from 'vitest'
import type { Backend } from '../../../src/contract.ts'
import type { Duration, Locks } from '../../../src/index.ts'
import { connect } from '../../harness/connect.ts'

const WORKER_COUNT = 4

/**
 * Checks mutual exclusion, and that fencing tokens increase.
 *
 * @param open - Returns a backend or URL for one worker.
 * @param nemesis - Injects the faults. Every worker must make progress before and after it. It
 *   can call `waitForProgress` to wait for such progress itself.
 * @param ttl - The lease TTL. The default outlasts a failover.
 */
export async function expectMutualExclusion(
  open: () => Backend | string,
  nemesis: (waitForProgress: () => Promise<void>) => Promise<void>,
  ttl: Duration = '20s',
): Promise<void> {
  const workers: Locks[] = Array.from({ length: WORKER_COUNT }, () =>
    connect(open(), { ttl, requestTimeoutMs: 2000 }),
  )
  onTestFinished(() => Promise.all(workers.map((locks) => locks.close())).then(() => {}))
  const fencingTokens: bigint[] = []
  const rounds = workers.map(() => 0)
  let isStopped = false
  let holderCount = 0
  let maxHolderCount = 0
  const runWorker = async (locks: Locks, index: number): Promise<void> => {
    while (!isStopped) {
      try {
        await locks.run('counter', async ({ fencingToken }) => {
          holderCount += 1
          maxHolderCount = Math.max(maxHolderCount, holderCount)
          fencingTokens.push(fencingToken)
          await sleep(5)
          holderCount -= 1
          rounds[index]! += 1
        })
      } catch (error) {
        // An acquisition may fail while no server is available. The worker then retries.
        expect((error as { code: string }).code).toMatch(/UNAVAILABLE|NOT_REPLICATED|LEASE_LOST/)
        await sleep(50)
      }
    }
  }
  const waitForProgress = async (): Promise<void> => {
    const before = [...rounds]
    await expect
      .poll(() => Math.min(...rounds.map((count, index) => count - before[index]!)), {
        timeout: 60_000,
      })
      .toBeGreaterThan(5)
  }
  const workerRuns = workers.map(runWorker)
  await waitForProgress()
  await nemesis(waitForProgress)
  await waitForProgress()
  isStopped = true
  await Promise.all(workerRuns)
  expect(fencingTokens).toEqual(fencingTokens.toSorted((a, b) => (a < b ? -1 : 1)))
  expect(new Set(fencingTokens).size).toBe(fencingTokens.length)
  // Exclusion holds across a failover here, because the write rate is too low for replicas to lag.
  expect(maxHolderCount).toBe(1)
}
