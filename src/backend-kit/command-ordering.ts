/** Orders the commands of a batch for backends whose requests can overtake each other in flight. */

import { getQueueName } from '../command.ts'
import type { Command, Op } from '../contract.ts'

/** Consecutive commands with the same lock name and the same `op`. */
interface CommandGroup {
  readonly op: Op
  readonly results: Promise<unknown>[]
  /** Resolves when all commands of the previous group for this lock have settled. */
  readonly previousSettled: Promise<unknown> | undefined
}

export class CommandOrdering {
  /** For each name, the turn of the last `acquire`, for as long as it waits for that. */
  readonly #acquireTurns = new Map<string, Promise<unknown>>()

  /**
   * Executes a batch so that commands for the same lock take effect in order: each waits until the
   * earlier ones have settled. Consecutive commands with the same `op` run concurrently.
   */
  execute(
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
      const turn =
        command.op === 'acquire' ? this.#getAcquireTurn(name, group) : group.previousSettled
      const result = turn ? turn.then(() => execute(command)) : execute(command)
      group.results.push(result)
      return result
    })
  }

  /** An `acquire` that waits within its batch must not lose its place to that of a later batch. */
  #getAcquireTurn(name: string, { previousSettled }: CommandGroup): Promise<unknown> | undefined {
    const previousTurn = this.#acquireTurns.get(name)
    if (!previousSettled && !previousTurn) return undefined
    const turn = Promise.all([previousSettled, previousTurn])
    this.#acquireTurns.set(name, turn)
    void turn.then(() => this.#acquireTurns.get(name) === turn && this.#acquireTurns.delete(name))
    return turn
  }
}
