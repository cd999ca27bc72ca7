/** Backend commands as functions, for tests that send one command at a time. */

import {
  type Backend,
  type BackendEvent,
  type Command,
  type CommandResult,
  type LockRequest,
  MAX_CAPACITY,
  type Op,
  type QueueSnapshot,
  type RequestRef,
} from '../../../src/contract.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'

type Executor = Pick<Backend, 'execute'>

/** Creates a blocking request for an exclusive lock, with a new owner token and TTLs of a minute. */
export function createRequest(name: string, overrides: Partial<LockRequest> = {}): LockRequest {
  return {
    name,
    ownerToken: realRuntime.token(),
    weight: MAX_CAPACITY,
    capacity: MAX_CAPACITY,
    ttlMs: 60_000,
    waiterTtlMs: 60_000,
    blocking: true,
    ...overrides,
  }
}

/** Executes a single command in a batch of its own. */
export function executeSingle<C extends Command>(
  backend: Executor,
  command: C,
): Promise<CommandResult<C>> {
  return backend.execute([command])[0]!
}

export function bindCommands(backend: Executor) {
  const toRef = ({ name, ownerToken }: RequestRef): RequestRef => ({ name, ownerToken })
  return {
    acquire: (request: LockRequest) => executeSingle(backend, { op: 'acquire', request }),
    renew: (ref: RequestRef, ttlMs: number) =>
      executeSingle(backend, { op: 'renew', ref: toRef(ref), ttlMs }),
    release: (ref: RequestRef, retainMs = 0) =>
      executeSingle(backend, { op: 'release', ref: toRef(ref), retainMs }),
    inspect: (name: string) => executeSingle(backend, { op: 'inspect', name }),
    forceRelease: (name: string, fencingToken: number) =>
      executeSingle(backend, { op: 'forceRelease', name, fencingToken }),
  }
}

/**
 * Returns a live array that collects the backend's events from now on. It leaves out the second look
 * at a young Redis, which depends on how fast the test runs.
 */
export function recordBackendEvents(backend: {
  subscribe(listener: (event: BackendEvent) => void): () => void
}): BackendEvent[] {
  const events: BackendEvent[] = []
  backend.subscribe((event) => {
    if (event.type !== 'new-server' || !event.pendingEvidence) events.push(event)
  })
  return events
}

/**
 * Removes the contention that the etcd backend has reported while it queued a waiter for `name`.
 * Later reports are recorded like any other event.
 */
export function dropContention(events: BackendEvent[], name: string): void {
  const others = events.filter((event) => event.type !== 'contention' || event.name !== name)
  events.splice(0, events.length, ...others)
}

/** All queues whose names start with `prefix`, sorted by name. */
export async function listAllQueues(
  backend: { list(prefixes: readonly string[]): AsyncIterable<readonly QueueSnapshot[]> },
  prefix = '',
): Promise<QueueSnapshot[]> {
  const snapshots: QueueSnapshot[] = []
  for await (const page of backend.list([prefix])) snapshots.push(...page)
  return snapshots.sort((a, b) => (a.name < b.name ? -1 : 1))
}

/** Overrides for some operations. `next` executes the command on the real backend. */
type Handlers = {
  readonly [V in Op]?: (
    command: Command<V>,
    next: (command?: Command<V>) => Promise<CommandResult<Command<V>>>,
  ) => Promise<CommandResult<Command<V>>>
}

/** Wraps a backend so that `handlers` intercept some of its commands. */
export function interceptCommands(backend: Backend, handlers: Handlers): Backend {
  const execute = (command: Command): Promise<unknown> => {
    const next = (replacement: Command = command): Promise<unknown> =>
      executeSingle(backend, replacement)
    const handle = handlers[command.op] as
      | ((command: Command, next: unknown) => Promise<unknown>)
      | undefined
    return handle ? handle(command, next) : next()
  }
  return {
    kind: backend.kind,
    policy: backend.policy,
    execute: (commands) => commands.map((command) => execute(command) as Promise<never>),
    subscribe: (listener) => backend.subscribe(listener),
    list: (prefixes, waiters) => backend.list(prefixes, waiters),
    diagnose: () => backend.diagnose(),
    close: () => backend.close(),
  }
}
