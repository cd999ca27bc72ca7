/** Reads the state of one queue, once or by polling. */

import type { InspectCommand, RequestSnapshot, QueueSnapshot } from '../contract.ts'
import { isPermanentError } from '../errors/backoff.ts'
import { ClosedError } from '../errors/errors.ts'
import { withToJson } from '../util/json.ts'
import type { ClientServices } from './client-services.ts'
import { type AttemptOptions, FAIL_FAST, type RetryLimit } from './dispatch/retrier.ts'
import { type Participant, sanitizeDurationMs } from './request/owner-info.ts'
import { decodeOwnerInfo, readPermits } from './request/owner-metadata.ts'

const POLL_INTERVAL_MS = 1000

/** The maximum number of waiters per queue that `inspect` and `list` return. */
export const MAX_LISTED_WAITERS = 100

interface ReadOptions extends Pick<InspectCommand, 'linearizable'> {
  readonly retry?: RetryLimit | undefined
}

export function toParticipant(request: RequestSnapshot, capacity: number): Participant {
  const owner = decodeOwnerInfo(request.metadata)
  return withToJson({
    fencingToken: owner.isPlainKey ? 0n : BigInt(request.fencingToken),
    owner,
    ...readPermits(owner),
    exclusive: request.weight === capacity,
    ageMs: request.ageMs + sanitizeDurationMs(owner.waitedMs),
    heldMs: request.heldMs,
    remainingMs: request.remainingMs,
    retained: request.retained,
  })
}

/**
 * Counts the waiters for a name, including this client's local waiters. Those of other clients
 * cannot be counted, but the metadata of their requests shows whether there may be any.
 */
export function countWaiters(
  { localQueues }: Pick<ClientServices, 'localQueues'>,
  { name, waiters, omittedWaiters = 0 }: QueueSnapshot,
): { readonly waiterCount: number; readonly mayHaveMoreWaiters: boolean } {
  const localQueue = localQueues.get(name)
  const isAnotherClientAtLimit = waiters.some(
    ({ metadata, fencingToken }) =>
      decodeOwnerInfo(metadata).isAtWaiterLimit && !localQueue?.isAdmitted(fencingToken),
  )
  return {
    waiterCount: waiters.length + omittedWaiters + (localQueue?.localCount ?? 0),
    mayHaveMoreWaiters: isAnotherClientAtLimit || omittedWaiters > 0,
  }
}

/**
 * Returns a snapshot of a queue, or `undefined` if it is empty.
 *
 * @param maxWaiters - Defaults to 0, because most callers only need the holders, and a queue may
 *   have thousands of waiters.
 */
export async function inspectQueue(
  client: ClientServices,
  name: string,
  queue: string,
  maxWaiters: number = 0,
  { retry, ...options }: ReadOptions = {},
): Promise<QueueSnapshot | undefined> {
  if (client.shutdown.isClosed) return client.shutdown.rejectClosed(name)
  const command = { op: 'inspect', name: queue, maxWaiters, ...options } as const
  return (await client.retrier.send(command, { lockName: name }, retry)) ?? undefined
}

/** Lists the non-empty queues whose names start with one of `prefixes`, page by page. */
export async function* listQueues(
  { dispatcher, retrier, shutdown }: ClientServices,
  prefixes: readonly string[],
  maxWaiters: number,
): AsyncGenerator<readonly QueueSnapshot[]> {
  const listedNames = new Set<string>()
  let fetchPage = dispatcher.list(prefixes, maxWaiters)
  /** Returns the next queues that have not been listed yet, or `undefined` at the end. */
  const fetchNewQueues = async (attempt: AttemptOptions): Promise<QueueSnapshot[] | undefined> => {
    try {
      for (;;) {
        // Each page has its own request timeout. After a timeout, no further page is fetched.
        const { done, value } = await (shutdown.isClosed
          ? shutdown.rejectClosed()
          : fetchPage(attempt))
        if (done) return undefined
        const queues = value.filter(({ name }) => !listedNames.has(name))
        if (queues.length > 0) return queues
      }
    } catch (error) {
      // A cursor does not survive a restart of the server, so a retry starts from the beginning.
      fetchPage = dispatcher.list(prefixes, maxWaiters)
      throw error
    }
  }
  for (;;) {
    const queues = await retrier.run({ queueName: 'diagnose:' }, fetchNewQueues)
    if (!queues) return
    for (const { name } of queues) listedNames.add(name)
    yield queues
  }
}

export interface PollOptions {
  /** Ends the iteration when it aborts. */
  readonly signal: AbortSignal | undefined
  /** Whether to also poll when the backend reports that the holders may have changed. */
  readonly isWatching?: boolean
  /** Receives the error of each failed poll. If it is set, no error ends the iteration. */
  readonly onError?: (error: unknown) => void
}

/**
 * Polls the holders of a queue once a second, until `signal` aborts or the client is closed. After
 * the first reply, transient errors are ignored.
 */
export async function* pollQueueSnapshots(
  client: ClientServices,
  name: string,
  queue: string,
  { signal, isWatching = false, onError }: PollOptions,
): AsyncGenerator<QueueSnapshot | undefined> {
  if (client.shutdown.isClosed) throw new ClosedError(name)
  let hasReplied = false
  const handleError = (error: unknown): undefined => {
    if (onError) onError(error)
    else if (!hasReplied || isPermanentError(error, true)) throw error
  }
  const isStopped = (): boolean => signal?.aborted === true || client.shutdown.isClosed
  /** Interrupts the poll or sleep that the loop is awaiting. */
  let interrupt = (): void => {}
  const stop = (): void => interrupt()
  const unregister = client.shutdown.register({ handleClose: stop })
  // A notification that arrives during a poll, or while the consumer is busy, must cause another
  // poll. It would otherwise be a lost wakeup.
  let isStale = false
  let endSleep = (): void => {}
  const handleNotification = (): void => {
    isStale = true
    endSleep()
  }
  const unwatch = isWatching ? client.dispatcher.watch(queue, handleNotification) : undefined
  try {
    signal?.addEventListener('abort', stop)
    while (!isStopped()) {
      isStale = false
      const retry: RetryLimit = hasReplied || onError ? FAIL_FAST : { signal }
      const poll = inspectQueue(client, name, queue, 0, { retry }).then(
        (snapshot) => ({ snapshot }),
        handleError,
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
      if (!isStopped() && !isStale)
        await client.timing.sleep(POLL_INTERVAL_MS, (wake) => (interrupt = endSleep = wake))
    }
  } finally {
    unwatch?.()
    unregister()
    signal?.removeEventListener('abort', stop)
  }
}
