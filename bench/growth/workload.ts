/** The workloads of the growth benchmark. They run in replicas.ts and bench/worker.ts. */

import { setTimeout as sleep } from 'node:timers/promises'
import { subscribe } from 'holdfast'
import { hostNow } from '../../test/harness/clocks/host-clock.ts'
import type { CriticalSection } from '../lib/exclusion.ts'
import type { Contestant, Locker, LockerOptions } from '../peers/shared/speed.ts'
import { DEADLINE_MS } from './scenarios.ts'

const WORK_MS = 20
/** A call that is still pending after this time has missed its deadline by far. */
const HUNG_AFTER_MS = 2 * DEADLINE_MS
/** New callers join one by one, because a burst is not what this benchmark measures. */
const JOIN_INTERVAL_MS = 3
const CONNECT_CONCURRENCY = 10
/** How many of the locks that stay held are acquired at once. */
const FILL_CONCURRENCY = 64

export interface ServedCall extends CriticalSection {
  readonly calledAt: number
}

export interface Outcomes {
  readonly served: ServedCall[]
  readonly errors: string[]
}

/** The calls of one replica. The points in time are on the host's clock. */
export interface Offer {
  readonly name: string
  readonly options: LockerOptions
  readonly callsAt: readonly number[]
  /** When to report, even if calls are pending. */
  readonly cutOffAt: number
}

export interface OfferOutcomes extends Outcomes {
  /** The calls that were pending at the cut-off, long after their deadline. */
  readonly hung: number
}

/** Callers take turns on one lock, while other locks or permits stay held. */
export interface Shape {
  readonly clients: number
  readonly callers: number
  /** Makes the lock a semaphore. All its permits but one stay held. */
  readonly permits?: number
  /** The number of other mutexes that stay held. */
  readonly held?: number
}

/** Makes each call at its planned time, whether or not earlier calls are done. */
export async function offerCalls(
  client: Pick<Contestant, 'locker'>,
  { name, options, callsAt, cutOffAt }: Offer,
): Promise<OfferOutcomes> {
  const outcomes: Outcomes = { served: [], errors: [] }
  const locker = client.locker(name, options)
  const pending = new Set<{ readonly calledAt: number }>()
  const calls = callsAt.map(async (callAt) => {
    await sleep(Math.max(0, callAt - hostNow()))
    const call = { calledAt: hostNow() }
    pending.add(call)
    await makeCall(locker, name, outcomes)
    pending.delete(call)
  })
  const cutOff = sleep(Math.max(0, cutOffAt - hostNow()), undefined, { ref: false })
  await Promise.race([Promise.all(calls), cutOff])
  const hungCalls = [...pending].filter(({ calledAt }) => calledAt < cutOffAt - HUNG_AFTER_MS)
  return { ...outcomes, hung: hungCalls.length }
}

/** The clients and callers of a {@link Shape}. They run until the process ends. */
export class Fleet {
  readonly #outcomes: Outcomes = { served: [], errors: [] }
  readonly #open: () => Contestant | Promise<Contestant>
  readonly #clients: Contestant[] = []
  #shape: Shape = { clients: 0, callers: 0 }
  #releases: (() => unknown)[] = []

  constructor(open: () => Contestant | Promise<Contestant>) {
    this.#open = open
    subscribe('holdfast:lost', ({ reason }) => this.#outcomes.errors.push(`lost a lock: ${reason}`))
  }

  /** Returns the outcomes since the previous call. */
  takeOutcomes(): Outcomes {
    return { served: this.#outcomes.served.splice(0), errors: this.#outcomes.errors.splice(0) }
  }

  /** Adds clients and callers, and replaces the locks that stay held. */
  async grow(shape: Shape): Promise<void> {
    while (this.#clients.length < shape.clients) {
      const length = Math.min(CONNECT_CONCURRENCY, shape.clients - this.#clients.length)
      this.#clients.push(...(await Promise.all(Array.from({ length }, async () => this.#open()))))
    }
    const previous = { callers: this.#shape.callers, releases: this.#releases }
    this.#releases = await this.#fill(shape)
    this.#shape = shape
    await Promise.all(previous.releases.map((release) => release()))
    for (let index = previous.callers; index < shape.callers; index += 1) {
      void this.#takeTurns(this.#getClient(index))
      await sleep(JOIN_INTERVAL_MS)
    }
  }

  /** Acquires the locks that stay held, and returns the functions that release them. */
  async #fill(shape: Shape): Promise<(() => unknown)[]> {
    const { permits = 1, held = 0 } = shape
    const lockers = [
      ...Array.from({ length: permits - 1 }, (_, index) =>
        this.#getClient(index).locker(getBusyName(shape), { permits }),
      ),
      ...Array.from({ length: held }, (_, index) =>
        this.#getClient(index).locker(`held-${held}-${index}`),
      ),
    ].values()
    const releases: (() => unknown)[] = []
    const acquireRemaining = async (): Promise<void> => {
      for (const locker of lockers) {
        const lock = await locker.acquire()
        releases.push(() => locker.release(lock))
      }
    }
    await Promise.all(Array.from({ length: FILL_CONCURRENCY }, acquireRemaining))
    return releases
  }

  async #takeTurns(client: Contestant): Promise<never> {
    for (;;) {
      const name = getBusyName(this.#shape)
      await makeCall(client.locker(name, { permits: this.#shape.permits }), name, this.#outcomes)
    }
  }

  #getClient(index: number): Contestant {
    return this.#clients[index % this.#clients.length]!
  }
}

function getBusyName({ permits = 1 }: Shape): string {
  return `busy-${permits}`
}

async function makeCall(locker: Locker, name: string, outcomes: Outcomes): Promise<void> {
  const calledAt = hostNow()
  try {
    const lock = await locker.acquire()
    const grantedAt = hostNow()
    await sleep(WORK_MS)
    outcomes.served.push({ name, calledAt, grantedAt, endedAt: hostNow() })
    await locker.release(lock)
  } catch (error) {
    if (!locker.isBusyError?.(error)) outcomes.errors.push(String(error))
  }
}
