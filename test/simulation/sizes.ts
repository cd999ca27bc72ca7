/** Measures how large a schedule has become. A plan only says what its callers will attempt. */

import { DAY_MS } from '../../src/util/time-units.ts'
import type { Event } from '../harness/history/history.ts'

/** Just over 2^31 ms, or almost 25 days. */
const INT32_DAYS = 25

/** The dimensions, each with the size from which a schedule counts as large. */
export const LARGE_SIZES = {
  'waiters of a lock': 17,
  'holders of a lock': 17,
  'locks in use': 33,
  'calls of a client': 33,
  'calls that timed out': 17,
  'commands in a batch': 17,
  'lease, in days': INT32_DAYS,
  'hold, in days': INT32_DAYS,
  'hold without pause, in s': 60,
  'idle gap, in days': INT32_DAYS,
  'keys that expired': 1,
  'messages in a tick': 4,
  'revisions in a response': 2,
} as const

export type Dimension = keyof typeof LARGE_SIZES

/** The peak of each dimension in one schedule. */
export type Sizes = Partial<Record<Dimension, number>>

export function recordSize(sizes: Sizes, dimension: Dimension, size: number): void {
  if (size > (sizes[dimension] ?? 0)) sizes[dimension] = size
}

/** Returns the sizes that a history shows. The simulated servers and wires record the others. */
export function measureSizes(events: readonly Event[]): Sizes {
  const sizes = measureTimes(events)
  const [requests, holders, calls] = [new Groups(), new Groups(), new Groups()]
  const blockingHolds = new Set<string>()
  let timeouts = 0
  for (const event of events)
    switch (event.kind) {
      case 'enqueued':
        requests.add(event.name, event.fencingToken)
        recordSize(sizes, 'locks in use', requests.size)
        break
      case 'server-granted':
        holders.add(event.name, event.fencingToken)
        recordSize(sizes, 'holders of a lock', holders.count(event.name))
        break
      case 'removed': {
        // A request that has just been enqueued may be a holder, whose grant is recorded next.
        const waiters = requests.count(event.name) - holders.count(event.name)
        recordSize(sizes, 'waiters of a lock', waiters)
        requests.delete(event.name, event.fencingToken)
        holders.delete(event.name, event.fencingToken)
        break
      }
      case 'invoked':
        if (event.waits) blockingHolds.add(event.hold)
        calls.add(event.process, event.hold)
        recordSize(sizes, 'calls of a client', calls.count(event.process))
        break
      case 'acquire-failed':
        if (event.code === 'LOCK_BUSY' && blockingHolds.has(event.hold)) timeouts += 1
        calls.delete(event.process, event.hold)
        break
      case 'released':
      case 'lost':
        calls.delete(event.process, event.hold)
        break
      default:
    }
  recordSize(sizes, 'calls that timed out', timeouts)
  return sizes
}

/** A hold counts until its release. An idle gap lies between two calls of one client. */
function measureTimes(events: readonly Event[]): Sizes {
  const sizes: Sizes = {}
  const grantedAt = new Map<string, number>()
  const resumedAt = new Map<string, number>()
  const idleSince = new Map<string, number>()
  const calls = new Groups()
  for (const event of events) {
    const { at, process } = event
    const recordSince = (dimension: Dimension, since = at, unitMs = DAY_MS): void =>
      recordSize(sizes, dimension, (at - since) / unitMs)
    const endCall = (hold: string): void => {
      grantedAt.delete(hold)
      calls.delete(process, hold)
      idleSince.set(process, at)
    }
    switch (event.kind) {
      case 'invoked':
        if (calls.count(process) === 0) recordSince('idle gap, in days', idleSince.get(process))
        calls.add(process, event.hold)
        break
      case 'granted':
        // The session of another etcd client never expires.
        if (event.until === Number.MAX_SAFE_INTEGER) break
        recordSize(sizes, 'lease, in days', (event.until - at) / DAY_MS)
        if (event.isDetached) endCall(event.hold)
        else grantedAt.set(event.hold, at)
        break
      case 'pause':
        resumedAt.set(process, event.until)
        break
      case 'released': {
        const since = grantedAt.get(event.hold) ?? at
        recordSince('hold, in days', since)
        recordSince('hold without pause, in s', Math.max(since, resumedAt.get(process) ?? 0), 1000)
        endCall(event.hold)
        break
      }
      case 'lost':
      case 'acquire-failed':
        endCall(event.hold)
        break
      default:
    }
  }
  return sizes
}

/** Sets by key, of which none is empty. */
class Groups {
  readonly #sets = new Map<string, Set<unknown>>()

  get size(): number {
    return this.#sets.size
  }

  count(key: string): number {
    return this.#sets.get(key)?.size ?? 0
  }

  add(key: string, member: unknown): void {
    this.#sets.set(key, (this.#sets.get(key) ?? new Set()).add(member))
  }

  delete(key: string, member: unknown): void {
    this.#sets.get(key)?.delete(member)
    if (this.count(key) === 0) this.#sets.delete(key)
  }
}
