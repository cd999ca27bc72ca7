/** Critical sections, one after the other, through several connections, while something happens to the servers. */
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, onTestFinished } from 'vitest'
import type { Backend, Duration, Locks } from '../../src/index.ts'
import { connect } from './connect.ts'

const WORKERS = 4

/**
 * Checks that two workers never hold at once, and that fences grow.
 *
 * @param open makes a backend, or a URL, for one more worker
 * @param meanwhile causes the faults. It begins when all workers have had a turn, and all must have one again afterwards. It can also
 * wait for that itself, with `turns`
 * @param ttl the default outlives a failover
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
        // While no server answers, an acquisition may fail. The worker then waits for its turn again.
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
  // The replicas had every grant when the primary died, because nothing here is written faster than they read.
  expect(most).toBe(1)
}
