/** Orders the commands of a batch for backends whose requests can overtake each other in flight. */
import type { Command, Op } from '../../contract.ts'
import { getQueueName } from '../../util/command.ts'

/** Consecutive commands with the same lock name and the same `op`. */
interface CommandGroup {
  readonly op: Op
  readonly results: Promise<unknown>[]
  /** Resolves when all commands of the previous group for this lock have settled. */
  readonly previousSettled: Promise<unknown> | undefined
}

/**
 * Executes a batch so that commands for the same lock take effect in order: each waits until the
 * earlier ones have settled. Consecutive commands with the same `op` run concurrently.
 */
export function executeInOrder(
  commands: readonly Command[],
  execute: (command: Command) => Promise<unknown>,
): Promise<unknown>[] {
  const groupsByName = new Map<string, CommandGroup>()
  return commands.map((command) => {
    const name = getQueueName(command)
    let group = groupsByName.get(name)
    if (group?.op !== command.op) {
      group = {
        op: command.op,
        results: [],
        previousSettled: group && Promise.allSettled(group.results),
      }
      groupsByName.set(name, group)
    }
    const result = group.previousSettled
      ? group.previousSettled.then(() => execute(command))
      : execute(command)
    group.results.push(result)
    return result
  })
}
