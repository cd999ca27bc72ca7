/** Helpers for code that handles any backend `Command`, as defined in contract.ts. */

import { type Command, type LockRequest, MAX_CAPACITY, type RequestRef } from './contract.ts'
import { BackendError } from './errors/errors.ts'

/** Returns the name of the queue that a command targets. */
export function getQueueName(command: Command): string {
  if (command.op === 'acquire') return command.request.name
  return command.op === 'renew' || command.op === 'release' ? command.ref.name : command.name
}

/** Whether a command is an `acquire` that does not wait. */
export function isTry(command: Command): boolean {
  return command.op === 'acquire' && !command.request.blocking
}

/** Creates a request that is granted at once in a queue of such requests, as a record needs. */
export function createSharedRequest(ref: RequestRef, ttlMs: number): LockRequest {
  return { ...ref, weight: 1, capacity: MAX_CAPACITY, ttlMs, waiterTtlMs: ttlMs, blocking: false }
}

/** The default case of a `switch` over commands. Fails to compile if a command is not handled. */
export function throwUnknownCommand(command: never): never {
  throw new BackendError(
    'INVALID_CONFIG',
    `this backend does not know the command ${JSON.stringify(command)}`,
  )
}
