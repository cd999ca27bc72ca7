import { onTestFinished, vi } from 'vitest'
import { connect } from '../connect.ts'
import { closeAfterTest } from './cleanup.ts'

/**
 * Deadlocks the locks `a` and `b`. Of the 100 waiters of `a`, only the 76th is part of the cycle.
 *
 * @returns That waiter's fencing token, and the outcomes of the two calls that form the deadlock.
 */
export async function createCrowdedDeadlock(
  url: string,
): Promise<{ fencingToken: bigint; outcomes: Promise<PromiseSettledResult<void>[]> }> {
  const open = () => closeAfterTest(connect(url, { ttl: '10m', requestTimeoutMs: 60_000 }))
  const locks = open()
  const untilWaiting = (count: number) =>
    vi.waitUntil(async () => (await locks.admin.inspect('a'))?.waiters.length === count, 60_000)
  // A client keeps only some of its waiters on the server, so each crowd has its own.
  const addCrowd = (length: number): void => {
    const client = open()
    void Promise.allSettled(Array.from({ length }, () => client.run('a', () => {})))
  }
  let startNesting = (): void => {}
  const mayNest = new Promise<void>((resolve) => (startNesting = resolve))
  const stop = new AbortController()
  onTestFinished(() => stop.abort())
  const nest = (outer: string, inner: string) =>
    locks.run(outer, async () => {
      await mayNest
      await locks.run(inner, { label: 'transfer', signal: stop.signal }, () => {})
    })
  const outcomes = Promise.allSettled([nest('b', 'a'), nest('a', 'b')])
  await untilWaiting(0)
  for (let crowd = 0; crowd < 3; crowd += 1) addCrowd(25)
  await untilWaiting(75)
  startNesting()
  await untilWaiting(76)
  addCrowd(24)
  await untilWaiting(100)
  return { fencingToken: (await locks.admin.inspect('a'))!.waiters[75]!.fencingToken, outcomes }
}
