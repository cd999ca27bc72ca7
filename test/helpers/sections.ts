/** Runs contended critical sections on several connections while a test injects server faults. */
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, onTestFinished } from 'vitest'
import type { Backend, Duration, Locks } from '../../src/index.ts'
import { connect } from '../../harness/connect.ts'

const WORKERS = 4

/**
 * Checks mutual exclusion, and that fencing tokens increase.
 *
 * @param open - Returns a backend or URL for one worker.
 * @param meanwhile - Injects the faults. Every worker must make progress before and after it. It
 *   can call `turns` to wait for such progress itself.
 * @param ttl - The lease TTL. The default outlasts a failover.
 */
export async function sections(
  open: () => Backend | string,
  meanwhile: (turns: () => Promise<void>) => Promise<void>,
  ttl: Duration = '20s',
): Promise<void> {
  const workers: Locks[] = Array.from({ length: WORKERS }, () =>
    connect(open(), { ttl, requestTimeoutMs: 2000 }),
  )
  onTestFinished(() => Promise.all(workers.map((locks) => locks.close())).then(() => {}))
  const fencingTokens: bigint[] = []
  const rounds = workers.map(() => 0)
  let over = false
  let holding = 0
  let most = 0
  const work = async (locks: Locks, n: number): Promise<void> => {
    while (!over) {
      try {
        await locks.run('counter', async ({ fencingToken }) => {
          holding += 1
          most = Math.max(most, holding)
          fencingTokens.push(fencingToken)
          await sleep(5)
          holding -= 1
          rounds[n]! += 1
        })
      } catch (error) {
        // An acquisition may fail while no server is available. The worker then retries.
        expect((error as { code: string }).code).toMatch(/UNAVAILABLE|NOT_REPLICATED|LEASE_LOST/)
        await sleep(50)
      }
    }
  }
  const turns = async (): Promise<void> => {
    const before = [...rounds]
    await expect
      .poll(() => Math.min(...rounds.map((count, n) => count - before[n]!)), { timeout: 60_000 })
      .toBeGreaterThan(5)
  }
  const working = workers.map(work)
  await turns()
  await meanwhile(turns)
  await turns()
  over = true
  await Promise.all(working)
  expect(fencingTokens).toEqual(fencingTokens.toSorted((one, other) => (one < other ? -1 : 1)))
  expect(new Set(fencingTokens).size).toBe(fencingTokens.length)
  // Exclusion holds across a failover here, because the write rate is too low for replicas to lag.
  expect(most).toBe(1)
}
