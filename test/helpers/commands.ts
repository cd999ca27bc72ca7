/** The commands of a backend as functions, for tests that send one command after the other. */
import type {
  Backend,
  RequestRef,
  Command,
  LockRequest,
  BackendEvent,
  CommandResult,
  QueueSnapshot,
  Op,
} from '../../src/contract.ts'

type Executor = Pick<Backend, 'execute'>

/** Sends one command by itself. */
export function ask<C extends Command>(backend: Executor, command: C): Promise<CommandResult<C>> {
  return backend.execute([command])[0]!
}

export function verbsOf(backend: Executor) {
  const toRef = ({ name, ownerToken }: RequestRef): RequestRef => ({ name, ownerToken })
  return {
    acquire: (request: LockRequest) => ask(backend, { op: 'acquire', request }),
    renew: (ref: RequestRef, ttlMs: number) =>
      ask(backend, { op: 'renew', ref: toRef(ref), ttlMs }),
    release: (ref: RequestRef, retainMs = 0) =>
      ask(backend, { op: 'release', ref: toRef(ref), retainMs }),
    inspect: (name: string) => ask(backend, { op: 'inspect', name }),
    forceRelease: (name: string, fencingToken: number) =>
      ask(backend, { op: 'forceRelease', name, fencingToken }),
  }
}

/** The hints that come from now on; the list grows. */
export function hintsOf(backend: {
  subscribe(hear: (hint: BackendEvent) => void): () => void
}): BackendEvent[] {
  const hints: BackendEvent[] = []
  backend.subscribe((hint) => void hints.push(hint))
  return hints
}

/** All queues whose names start with `prefix`, sorted by name. */
export async function queuesOf(
  backend: { list(prefixes: readonly string[]): AsyncIterable<readonly QueueSnapshot[]> },
  prefix = '',
): Promise<QueueSnapshot[]> {
  const views: QueueSnapshot[] = []
  for await (const page of backend.list([prefix])) views.push(...page)
  return views.sort((a, b) => (a.name < b.name ? -1 : 1))
}

/** Replacements for some commands. `next` carries out the command as usual. */
type Handlers = {
  readonly [V in Op]?: (
    command: Command<V>,
    next: (command?: Command<V>) => Promise<CommandResult<Command<V>>>,
  ) => Promise<CommandResult<Command<V>>>
}

/** A backend that carries out some commands in another way. */
export function handling(backend: Backend, handlers: Handlers): Backend {
  const carryOut = (command: Command): Promise<unknown> => {
    const next = (other: Command = command): Promise<unknown> => ask(backend, other)
    const handle = handlers[command.op] as
      | ((command: Command, next: unknown) => Promise<unknown>)
      | undefined
    return handle ? handle(command, next) : next()
  }
  return {
    kind: backend.kind,
    execute: (commands) => commands.map((command) => carryOut(command) as Promise<never>),
    subscribe: (hear) => backend.subscribe(hear),
    list: (prefixes, waiters) => backend.list(prefixes, waiters),
    diagnose: () => backend.diagnose(),
    close: () => backend.close(),
  }
}
