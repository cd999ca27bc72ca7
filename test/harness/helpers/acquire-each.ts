import { randomUUID } from 'node:crypto'
import {
  type AcquireResult,
  type Backend,
  type LockRequest,
  MAX_CAPACITY,
} from '../../../src/contract.ts'

/** Sends an `acquire` for each of the names `prefix-0`, `prefix-1` and so on, without a client. */
export function acquireEach(
  backend: Backend,
  prefix: string,
  count: number,
  overrides: Partial<LockRequest> = {},
): readonly Promise<AcquireResult>[] {
  const requests = Array.from({ length: count }, (_, index): LockRequest => ({
    name: `${prefix}-${index}`,
    ownerToken: randomUUID(),
    weight: MAX_CAPACITY,
    capacity: MAX_CAPACITY,
    ttlMs: 600_000,
    waiterTtlMs: 600_000,
    blocking: false,
    ...overrides,
  }))
  return backend.execute(requests.map((request) => ({ op: 'acquire', request }) as const))
}
