/** Reads the state of one queue, once or by polling. */
import type { RequestSnapshot, QueueSnapshot } from '../contract.ts'
import { ClosedError } from '../errors.ts'
import { withToJson } from '../util/json.ts'
import type { ClientContext } from '../core/client-context.ts'
import { isPermanentError } from '../core/client-context.ts'
import type { OwnerInfo } from '../core/owner-info.ts'
import { decodeOwnerInfo, sanitizeDurationMs } from '../core/owner-info.ts'

const POLL_INTERVAL_MS = 1000

/** The maximum number of waiters per queue that `inspect` and `list` return. */
export const MAX_LISTED_WAITERS = 100

/** A holder or waiter, as reported for monitoring. Durations are in milliseconds. */
export interface Participant {
  /** The fencing token, which also identifies the participant for `forceRelease`. */
  readonly fencingToken: bigint
  /** The process that made the request. */
  readonly owner: Partial<OwnerInfo>
  /**
   * The participant's share of the lock's capacity: 1 for a reader, the number of permits for a
   * semaphore, or the whole capacity for an exclusive lock.
   */
  readonly weight: number
  /** Whether the participant takes the lock's whole capacity, which excludes all other holders. */
  readonly exclusive: boolean
  /** The time since the caller began to wait, including earlier attempts. */
  readonly ageMs: number
  /** The time since the grant, or `undefined` for a waiter. */
  readonly heldMs: number | undefined
  /** The time until the participant's lease expires on the server, unless it is renewed. */
  readonly remainingMs: number
  /**
   * Whether the participant has been released, but still blocks others for `remainingMs`. This
   * keeps a completed job from running again in the same period, and gives a holder that has
   * exceeded `maxHold` time to stop.
   */
  readonly retained: boolean
}

export function toParticipant(request: RequestSnapshot, capacity: number): Participant {
  const owner = decodeOwnerInfo(request.metadata)
  return withToJson({
    fencingToken: BigInt(request.fencingToken),
    owner,
    weight: request.weight,
    exclusive: request.weight === capacity,
    ageMs: request.ageMs + sanitizeDurationMs(owner.waitedMs),
    heldMs: request.heldMs,
    remainingMs: request.remainingMs,
    retained: request.retained,
  })
}

/**
 * Returns a snapshot of a queue, or `undefined` if it is empty.
 *
 * @param maxWaiters - Defaults to 0, because most callers only need the holders, and a queue may
 *   have thousands of waiters.
 */
export async function inspectQueue(
  context: ClientContext,
  name: string,
  queue: string,
  maxWaiters: number = 0,
): Promise<QueueSnapshot | undefined> {
  return (
    (await context.send(name, () =>
      context.dispatcher.send({ op: 'inspect', name: queue, maxWaiters }),
    )) ?? undefined
  )
}

/**
 * Polls the holders of a queue once a second, until `signal` aborts or the client is closed. After
 * the first reply, transient errors are ignored.
 */
export async function* pollQueueSnapshots(
  context: ClientContext,
  name: string,
  queue: string,
  signal: AbortSignal | undefined,
): AsyncGenerator<QueueSnapshot | undefined> {
  if (context.closed) throw new ClosedError(name)
  let hasReplied = false
  const ignoreTransientError = (error: unknown): undefined => {
    if (!hasReplied || isPermanentError(error, true)) throw error
  }
  const isStopped = (): boolean => signal?.aborted === true || context.closed
  /** Interrupts the poll or sleep that the loop is awaiting. */
  let interrupt = (): void => {}
  const stop = (): void => interrupt()
  const resource = { handleClose: stop }
  try {
    context.register(resource)
    signal?.addEventListener('abort', stop)
    while (!isStopped()) {
      const poll = inspectQueue(context, name, queue).then(
        (snapshot) => ({ snapshot }),
        ignoreTransientError,
      )
      const reply = await new Promise<Awaited<typeof poll>>((resolve, reject) => {
        interrupt = () => resolve(undefined)
        poll.then(resolve, reject)
      })
      if (isStopped()) return
      if (reply) {
        hasReplied = true
        yield reply.snapshot
      }
      if (!isStopped()) await context.sleep(POLL_INTERVAL_MS, (wake) => (interrupt = wake))
    }
  } finally {
    context.unregister(resource)
    signal?.removeEventListener('abort', stop)
  }
}
