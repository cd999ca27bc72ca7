/** Helpers for code that handles any command of the contract. */
import type { Command } from '../contract.ts'
import { BackendError } from '../errors.ts'

/** The name that a command is about. */
export function nameOf(command: Command): string {
  return 'request' in command
    ? command.request.name
    : 'ref' in command
      ? command.ref.name
      : command.name
}

/** For the end of a `switch` over commands: the compiler names any command that is missing from it. */
export function unknownCommand(command: never): never {
  throw new BackendError(
    'INVALID_CONFIG',
    `this backend does not know the command ${JSON.stringify(command)}`,
  )
}
