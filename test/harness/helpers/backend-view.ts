import type { Backend, Command, BackendEvent, CommandResult } from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors/errors.ts'

/** Wraps a shared backend. Closing the wrapper removes its listeners but leaves `shared` open. */
export function createBackendView(shared: Backend): Backend {
  const { kind, policy } = shared
  const unsubscribes = new Set<() => void>()
  let isClosed = false
  const getOpenBackend = (): Backend => {
    if (isClosed) throw new BackendError('CLOSED', 'this view was closed')
    return shared
  }
  return {
    kind,
    policy,
    execute: <C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] =>
      isClosed
        ? commands.map(async () => getOpenBackend() as never)
        : getOpenBackend().execute(commands),
    subscribe(listener: (event: BackendEvent) => void) {
      const unsubscribe = shared.subscribe(listener)
      unsubscribes.add(unsubscribe)
      return unsubscribe
    },
    ...(shared.watch && {
      watch(name: string, listener: () => void) {
        const unsubscribe = shared.watch!(name, listener)
        unsubscribes.add(unsubscribe)
        return unsubscribe
      },
    }),
    announce: (name) => shared.announce?.(name),
    async *list(prefixes, waiters) {
      yield* getOpenBackend().list(prefixes, waiters)
    },
    diagnose: async () => getOpenBackend().diagnose(),
    async close() {
      isClosed = true
      for (const unsubscribe of unsubscribes) unsubscribe()
    },
  }
}
