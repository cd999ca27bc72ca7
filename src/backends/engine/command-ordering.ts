/** The order of commands whose requests could overtake each other on their way to a server. */
import type { Command, Op } from '../../contract.ts'
import { nameOf } from '../../util/command.ts'

/** Commands about one name that follow each other and have the same verb. */
interface Run {
  readonly op: Op
  readonly outcomes: Promise<unknown>[]
  /** Settles when the run before this one has its outcomes. */
  readonly before: Promise<unknown> | undefined
}

/**
 * Commands about one name take effect in the order of their list, so each waits for those before it. Neighbours with the same verb don't
 * have to wait for each other.
 */
export function inOrder(
  commands: readonly Command[],
  carryOut: (command: Command) => Promise<unknown>,
): Promise<unknown>[] {
  const runs = new Map<string, Run>()
  return commands.map((command) => {
    const name = nameOf(command)
    let run = runs.get(name)
    if (run?.op !== command.op) {
      run = { op: command.op, outcomes: [], before: run && Promise.allSettled(run.outcomes) }
      runs.set(name, run)
    }
    const outcome = run.before ? run.before.then(() => carryOut(command)) : carryOut(command)
    run.outcomes.push(outcome)
    return outcome
  })
}
