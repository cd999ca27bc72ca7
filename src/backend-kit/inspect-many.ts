import { type Backend, MAX_CAPACITY, type QueueSnapshot } from '../contract.ts'
import { BackendError } from '../errors/errors.ts'

/**
 * Inspects several locks in one batch, and omits empty queues. A corrupt or incompatible queue is
 * returned with its `error` set, so that it does not hide the others.
 */
export async function inspectMany(
  backend: Backend,
  names: readonly string[],
  maxWaiters?: number,
): Promise<QueueSnapshot[]> {
  // The names come from the server, and a driver may throw in a callback if one is not a string.
  if (names.some((name) => typeof name !== 'string'))
    throw new BackendError('UNKNOWN', `${backend.kind}: the server's list of lock names is invalid`)
  const results = backend.execute(
    names.map((name) => ({ op: 'inspect', name, maxWaiters }) as const),
  )
  const snapshots = await Promise.all(
    results.map((result, index) =>
      result.catch((error: unknown) => toErrorSnapshot(names[index]!, error)),
    ),
  )
  return snapshots.filter((snapshot) => snapshot !== null)
}

/** Converts an error that concerns a single queue to a snapshot. Rethrows any other error. */
function toErrorSnapshot(name: string, error: unknown): QueueSnapshot {
  const { code, message } = error as BackendError
  if (code !== 'STORE_CORRUPT' && code !== 'INCOMPATIBLE_VERSION') throw error
  return { name, capacity: MAX_CAPACITY, holders: [], waiters: [], error: message }
}
