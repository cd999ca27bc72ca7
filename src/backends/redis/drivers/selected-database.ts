/**
 * Helps the adapters to refuse a client that has called `select()`. A copy of a client has only its
 * options, so holdfast's connections cannot follow that call.
 */

import { BackendError } from '../../../errors/errors.ts'
import { realRuntime } from '../../../runtime/runtime.ts'

/**
 * The first lock waits at most a second for the application's client, which may be stuck. It waits
 * in steps, so that a stall of the event loop, as during start-up, uses up only one of them.
 */
const WAIT_STEP_MS = 100
const WAIT_STEP_COUNT = 10

interface ReadyEmitter {
  on(event: 'ready', listener: () => void): unknown
  off(event: 'ready', listener: () => void): unknown
}

/** @param option - The driver's name for the option that chooses the database. */
export function createSelectError(
  selected: number,
  database: number,
  option: 'db' | 'database',
): BackendError {
  return new BackendError(
    'INVALID_CONFIG',
    `redis: the client has called select(${selected}), but its options name database ${database}. ` +
      `To keep existing locks in database ${database}, pass client.duplicate() to connect. ` +
      `To lock in database ${selected}, create the client with { ${option}: ${selected} }, and stop the old processes first`,
  )
}

/** Waits for the application's client, but not for long. `work` must not reject. */
export async function waitForClient(work: Promise<void>): Promise<void> {
  const done = work.then(() => true)
  for (let step = 0; step < WAIT_STEP_COUNT; step += 1) {
    const { promise: timeout, resolve } = Promise.withResolvers<boolean>()
    const timer = realRuntime.after(WAIT_STEP_MS, () => resolve(false))
    if (await Promise.race([done, timeout])) return timer.cancel()
  }
}

/** Waits for a client that is connecting, because its `ready` listener may call `select()`. */
export async function waitForReady(client: ReadyEmitter): Promise<void> {
  const { promise: ready, resolve: onReady } = Promise.withResolvers<void>()
  client.on('ready', onReady)
  await waitForClient(ready)
  client.off('ready', onReady)
}
