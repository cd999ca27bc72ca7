/** Helpers for code that handles any backend `Command`, as defined in contract.ts. */
import type { Command } from '../contract.ts'
import { BackendError } from '../errors.ts'

/** Returns the name of the queue that a command targets. */
export function getQueueName(command: Command): string {
  if (command.op === 'acquire') return command.request.name
  return command.op === 'renew' || command.op === 'release' ? command.ref.name : command.name
}

/** Whether a command is an `acquire` that does not wait. */
export function isTry(command: Command): boolean {
  return command.op === 'acquire' && !command.request.blocking
}

/** The default case of a `switch` over commands. Fails to compile if a command is not handled. */
export function throwUnknownCommand(command: never): never {
  throw new BackendError(
    'INVALID_CONFIG',
    `this backend does not know the command ${JSON.stringify(command)}`,
  )
}
