/** Opens a connection to one of several servers, as in Happy Eyeballs (RFC 8305). */

import type { Runtime, Timer } from '../../runtime/runtime.ts'

export interface ConnectToFirstOptions<Server, Connection> {
  /** The servers, in order of preference. Must not be empty. */
  readonly servers: readonly Server[]
  /** Opens a connection, which must close when `closing` aborts. */
  readonly connect: (server: Server, closing: AbortSignal) => Promise<Connection>
  /** How long a server may take before the next one is tried in parallel. */
  readonly staggerMs: number
  readonly runtime: Pick<Runtime, 'after'>
  /** Aborts all attempts, and closes the connection. */
  readonly closing: AbortSignal
}

/**
 * Tries the servers in order, and returns the first connection that opens. An attempt that takes
 * long is not aborted, because all servers may be equally slow, for example to resolve.
 *
 * @throws AggregateError with one error for each server, in the order of `servers`.
 */
export function connectToFirst<Server, Connection>(
  options: ConnectToFirstOptions<Server, Connection>,
): Promise<Connection> {
  const { servers, connect, staggerMs, runtime, closing } = options
  const attempts: AbortController[] = []
  const errors: unknown[] = []
  let failureCount = 0
  let staggerTimer: Timer | undefined
  const abortAllExcept = (winner?: AbortController): void => {
    staggerTimer?.cancel()
    for (const attempt of attempts) if (attempt !== winner) attempt.abort()
  }
  return new Promise((resolve, reject) => {
    closing.throwIfAborted()
    closing.addEventListener('abort', () => {
      abortAllExcept()
      reject(closing.reason)
    })
    const tryNextServer = (): void => {
      const index = attempts.length
      const server = servers[index]
      if (server === undefined) return
      const attempt = new AbortController()
      attempts.push(attempt)
      staggerTimer?.cancel()
      if (attempts.length < servers.length) staggerTimer = runtime.after(staggerMs, tryNextServer)
      connect(server, attempt.signal).then(
        (connection) => {
          if (attempt.signal.aborted) return
          abortAllExcept(attempt)
          resolve(connection)
        },
        (error: unknown) => {
          if (attempt.signal.aborted) return
          attempt.abort()
          errors[index] = error
          failureCount += 1
          if (failureCount === servers.length) reject(new AggregateError(errors))
          else tryNextServer()
        },
      )
    }
    tryNextServer()
  })
}
