/** The commands of a backend as functions, for tests that send one command after the other. */
import type { Backend, Claim, Command, Entry, Hint, Outcome, QueueView, Verb } from '../../src/contract.ts'

type Executor = Pick<Backend, 'execute'>

/** Sends one command by itself. */
export function ask<C extends Command>(backend: Executor, command: C): Promise<Outcome<C>> {
  return backend.execute([command])[0]!
}

export function verbsOf(backend: Executor) {
  const claimOf = ({ name, id }: Claim): Claim => ({ name, id })
  return {
    join: (entry: Entry) => ask(backend, { verb: 'join', entry }),
    renew: (claim: Claim, ttlMs: number) => ask(backend, { verb: 'renew', claim: claimOf(claim), ttlMs }),
    leave: (claim: Claim, lingerMs = 0) => ask(backend, { verb: 'leave', claim: claimOf(claim), lingerMs }),
    look: (name: string) => ask(backend, { verb: 'look', name }),
    evict: (name: string, fence: number) => ask(backend, { verb: 'evict', name, fence }),
  }
}

/** The hints that come from now on; the list grows. */
export function hintsOf(backend: { listen(hear: (hint: Hint) => void): () => void }): Hint[] {
  const hints: Hint[] = []
  backend.listen((hint) => void hints.push(hint))
  return hints
}

/** All queues whose names start with `prefix`, sorted by name. */
export async function queuesOf(
  backend: { list(prefixes: readonly string[]): AsyncIterable<readonly QueueView[]> },
  prefix = '',
): Promise<QueueView[]> {
  const views: QueueView[] = []
  for await (const page of backend.list([prefix])) views.push(...page)
  return views.sort((a, b) => (a.name < b.name ? -1 : 1))
}

/** Replacements for some commands. `next` carries out the command as usual. */
type Handlers = {
  readonly [V in Verb]?: (
    command: Command<V>,
    next: (command?: Command<V>) => Promise<Outcome<Command<V>>>,
  ) => Promise<Outcome<Command<V>>>
}

/** A backend that carries out some commands in another way. */
export function handling(backend: Backend, handlers: Handlers): Backend {
  const carryOut = (command: Command): Promise<unknown> => {
    const next = (other: Command = command): Promise<unknown> => ask(backend, other)
    const handle = handlers[command.verb] as ((command: Command, next: unknown) => Promise<unknown>) | undefined
    return handle ? handle(command, next) : next()
  }
  return {
    kind: backend.kind,
    execute: (commands) => commands.map((command) => carryOut(command) as Promise<never>),
    listen: (hear) => backend.listen(hear),
    list: (prefixes, waiters) => backend.list(prefixes, waiters),
    diagnose: () => backend.diagnose(),
    close: () => backend.close(),
  }
}
