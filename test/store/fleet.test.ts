/** What a busy lock costs a compare-and-swap store, with 3 replicas and with 30. */

import { expect, test } from 'vitest'
import type { Locks } from '../../src/index.ts'
import { trackOutcome } from '../harness/helpers/world.ts'
import { StoreNetwork } from './network.ts'

const LATENCIES = { messageMs: 5, flushMs: 5 }
const WORK_MS = 20

/** Lets `start` make its calls, and counts the requests for each served one. */
async function measure(
  options: { readonly length: number; readonly hasWatch: boolean; readonly settleMs: number },
  start: (network: StoreNetwork, replicas: Locks[], work: () => Promise<void>) => void,
) {
  const network = new StoreNetwork({ ...LATENCIES, ...options })
  let [served, pushed] = [0, 0]
  const replicas = Array.from({ length: options.length }, () =>
    network.connect(({ watch }) =>
      watch
        ? { watch: (name, notify) => watch(name, (...update) => (pushed++, notify(...update))) }
        : {},
    ),
  )
  start(network, replicas, () => (served++, network.sleep(WORK_MS)))
  await network.time.advance(options.settleMs)
  ;[served, pushed, network.requests.length] = [0, 0, 0]
  await network.time.advance(6000)
  const conflicts = network.requests.filter((each) => each === 'conflict').length
  const requests = network.requests.length + pushed
  return { served, requests: requests / served, conflicts: conflicts / served }
}

test.each([false, true])(
  'with ten times the replicas, a handover takes about twice the requests and events (watch: %s)',
  async (hasWatch) => {
    const takeTurns = (length: number) =>
      measure({ length, hasWatch, settleMs: 8000 }, (network, replicas, work) => {
        const loop = async (locks: Locks, index: number) => {
          await network.sleep(100 * index)
          for (;;) await locks.run('a', work)
        }
        for (const each of replicas.map(loop)) trackOutcome(each)
      })
    const [few, many] = [await takeTurns(3), await takeTurns(30)]
    expect(many.requests).toBeLessThan(2.1 * few.requests)
    expect(many.served).toBeGreaterThan(0.85 * few.served)
  },
)

test('the joins and give-ups of 30 overloaded replicas leave the writes to the holders', async () => {
  const overload = (length: number) =>
    measure({ length, hasWatch: false, settleMs: 32_000 }, (network, replicas, work) => {
      const arrive = (index: number): void => {
        trackOutcome(replicas[index % length]!.run('a', { wait: '4s' }, work))
        network.clock.after(-20 * Math.log(1 - network.clock.random()), () => arrive(index + 1))
      }
      arrive(0)
    })
  const [few, many] = [await overload(3), await overload(30)]
  expect(many.conflicts).toBeLessThan(2)
  expect(many.served).toBeGreaterThan(0.7 * few.served)
})

test('only the first waiters ask for the document along with its summary', async () => {
  const network = new StoreNetwork({ ...LATENCIES, hasWatch: false })
  const askers = new Set<number>()
  await network.runUntilSettled(network.connect().acquire('a'))
  for (let index = 0; index < 6; index += 1) {
    const locks = network.connect((store) => ({
      readSummaries(names, wantsDocuments) {
        if (wantsDocuments) askers.add(index)
        return store.readSummaries!(names)
      },
    }))
    trackOutcome(locks.acquire('a'))
    await network.time.advance(500)
  }
  expect([...askers]).toEqual([0, 1])
})
