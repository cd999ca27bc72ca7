/** The workload of the soak test. Each scenario exercises one way in which a client could leak. */

import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import type { HoldfastError, Locks } from '../../../src/index.ts'

export interface ScenarioContext {
  /** The client that lives as long as the process. */
  readonly locks: Locks
  /** A new name that only this process uses. */
  readonly ownName: string
  /** A new name that the other process uses at about the same time, in the same scenario. */
  readonly sharedName: string
  /** A signal that lives as long as the process, so that a listener left on it is a leak. */
  readonly signal: AbortSignal
  /**
   * Resolves with `undefined` if a call fails with `UNAVAILABLE` in the process whose connections
   * are reset. For the calls that report an outage instead of waiting for its end.
   */
  readonly tolerateReset: <T>(call: Promise<T>) => Promise<T | undefined>
  /** Creates another client. */
  readonly connect: () => Locks
  /** Runs a critical section, and records it for the check of mutual exclusion. */
  readonly hold: (name: string, options?: HoldOptions) => Promise<void>
}

export interface HoldOptions {
  /** Defaults to 1. */
  readonly weight?: number
  /** Defaults to 1. */
  readonly capacity?: number
  /** The body of the critical section. Defaults to a short sleep. */
  readonly work?: () => Promise<unknown>
}

type Scenario = (context: ScenarioContext) => Promise<unknown>

/** The election that each process observes for the whole run. */
export const OBSERVED_ELECTION = 'observed'
/** Long enough that a busy machine causes no timeout. */
const wait = '2m'
/** More than the 32 callers of one name that wait on the server. The others wait locally. */
const LONG_QUEUE_LENGTH = 40

function repeat(count: number, action: () => Promise<unknown>): Promise<unknown> {
  return Promise.all(Array.from({ length: count }, action))
}

export const SCENARIOS: Readonly<Record<string, Scenario>> = {
  async uncontended({ locks, ownName, signal, hold }) {
    for (const name of [`${ownName}-a`, `${ownName}-b`, `${ownName}-c`])
      await locks.run(name, { wait, signal }, () => hold(name, { work: async () => {} }))
  },

  contended: ({ locks, sharedName, signal, hold }) =>
    repeat(2, () => locks.run(sharedName, { wait, signal }, () => hold(sharedName))),

  async renewal({ locks, ownName, hold, tolerateReset }) {
    const lease = await locks.acquire(ownName, { wait })
    await hold(ownName, { work: () => tolerateReset(lease.renew()) })
    await lease.release()
  },

  async timeout({ locks, ownName, signal, hold }) {
    const lease = await locks.acquire(ownName, { wait })
    const work = (): Promise<void> =>
      locks.acquire(ownName, { wait: 30, signal }).then(
        () => assert.fail('a held lock was granted'),
        (error: HoldfastError) => {
          // On a busy machine, the wait can end before the server's first reply.
          if (error.code !== 'LOCK_BUSY' && error.code !== 'UNAVAILABLE') throw error
        },
      )
    await hold(ownName, { work })
    await lease.release()
  },

  async abort({ locks, ownName, hold }) {
    const lease = await locks.acquire(ownName, { wait })
    const work = async (): Promise<void> => {
      const signal = AbortSignal.timeout(20)
      await assert.rejects(locks.acquire(ownName, { wait, signal }), { name: 'TimeoutError' })
    }
    await hold(ownName, { work })
    await lease.release()
  },

  tryAcquire: ({ locks, sharedName, signal, hold, tolerateReset }) =>
    repeat(2, async () => {
      const lease = await tolerateReset(locks.tryAcquire(sharedName, { signal }))
      if (!lease) return
      await hold(sharedName)
      await lease.release()
    }),

  semaphore({ locks, sharedName, signal, hold }) {
    const capacity = 3
    const semaphore = locks.semaphore(sharedName, capacity)
    const run = (permits: number): Promise<void> =>
      semaphore.run({ permits, wait, signal }, () =>
        hold(sharedName, { weight: permits, capacity }),
      )
    return Promise.all([run(1), run(2), run(1)])
  },

  readWriteLock({ locks, sharedName, signal, hold }) {
    const capacity = 100
    const lock = locks.readWriteLock(sharedName)
    const read = (): Promise<void> =>
      lock.readLock().run({ wait, signal }, () => hold(sharedName, { capacity }))
    const write = (): Promise<void> =>
      lock.writeLock().run({ wait, signal }, () => hold(sharedName, { weight: capacity, capacity }))
    return Promise.all([read(), write(), read()])
  },

  multiLock({ locks, ownName, sharedName, signal, hold }) {
    const names = [ownName, `${sharedName}-a`, `${sharedName}-b`]
    return locks.run(names, { wait, signal }, () => Promise.all(names.map((name) => hold(name))))
  },

  async campaign({ locks, sharedName, signal, hold }) {
    const election = locks.election(sharedName)
    const errors: unknown[] = []
    const candidate = election.campaign({
      signal,
      onNewLeader: () => {},
      async onStartedLeading() {
        await hold(sharedName)
        await candidate.stop()
      },
      onError(error) {
        errors.push(error)
        void candidate.stop()
      },
    })
    await candidate.done
    assert.ifError(errors[0])
  },

  observer({ locks, ownName, signal, hold, tolerateReset }) {
    const election = locks.election(ownName)
    const observe = async (): Promise<void> => {
      for await (const leader of election.observe({ signal })) if (leader) return
    }
    const work = (): Promise<unknown> => tolerateReset(observe())
    return election.run({ wait, signal }, () => hold(ownName, { work }))
  },

  leaderChange: ({ locks, signal, hold }) =>
    locks.election(OBSERVED_ELECTION).run({ wait, signal }, () => hold(OBSERVED_ELECTION)),

  async detachedLease({ locks, sharedName, hold, tolerateReset }) {
    const { token } = await locks.acquire(sharedName, { detached: true, ttl: '2m', wait })
    const work = (): Promise<unknown> => tolerateReset(locks.renew(sharedName, token, '2m'))
    await hold(sharedName, { work })
    // The release of a detached lease is not retried automatically.
    while ((await tolerateReset(locks.release(sharedName, token))) === undefined) await sleep(50)
  },

  async shortLivedClient({ connect, sharedName, signal, hold }) {
    const locks = connect()
    await locks.run(sharedName, { wait, signal }, () => hold(sharedName))
    await locks.close()
  },

  async longHold({ locks, ownName, signal, hold }) {
    // The etcd backend starts to watch the key of a holder after 25 ms.
    await locks.run(ownName, { wait, signal }, () => hold(ownName, { work: () => sleep(200) }))
  },
}

/** Runs once in each burst. */
export const runLongQueue: Scenario = ({ locks, sharedName, signal, hold }) =>
  repeat(LONG_QUEUE_LENGTH, () => locks.run(sharedName, { wait, signal }, () => hold(sharedName)))
