/** The parts and sizes that the growth benchmark measures. */

import type { Group } from '../lib/contestants/groups.ts'
import type { Shape } from './workload.ts'

export const PARTS = ['goodput', 'clients', 'waiters', 'permits', 'held'] as const
export type Part = (typeof PARTS)[number]
/** A part that measures the server's cost while one quantity grows. */
export type CostPart = Exclude<Part, 'goodput'>

export interface Dimension {
  readonly unit: string
  readonly sizes: readonly number[]
  readonly getShape: (size: number) => Shape
  readonly peers: Partial<Record<Group, string>>
}

export const DIMENSIONS: Readonly<Record<CostPart, Dimension>> = {
  clients: {
    unit: 'clients',
    sizes: [10, 100, 300],
    getShape: (clients) => ({ clients, callers: clients }),
    peers: { redis: 'redis-semaphore', postgres: '`pg_advisory_lock`', mysql: '`GET_LOCK`' },
  },
  waiters: {
    unit: 'waiters',
    sizes: [100, 300, 1000],
    // A client queues at most 32 waiters on the server, so 1,000 waiters need 32 clients.
    getShape: (waiters) => ({ clients: 32, callers: waiters + 1 }),
    peers: { redis: 'redis-semaphore' },
  },
  permits: {
    unit: 'permits',
    sizes: [10, 100, 1000],
    getShape: (permits) => ({ clients: 3, callers: 3, permits }),
    peers: { redis: 'redis-semaphore' },
  },
  held: {
    unit: 'held locks',
    sizes: [100, 1000, 10_000],
    getShape: (held) => ({ clients: 3, callers: 3, held }),
    peers: { redis: 'redis-semaphore' },
  },
}
