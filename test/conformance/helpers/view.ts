import type { Backend, Command, BackendEvent, CommandResult } from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors.ts'

/** Wraps a shared backend. Closing the wrapper removes its listeners but leaves `shared` open. */
export function viewOf(shared: Backend): Backend {
  const { kind } = shared
  const unsubscribes = new Set<() => void>()
  let closed = false
  const open = (): Backend => {
    if (closed) throw new BackendError('CLOSED', 'this view was closed')
    return shared
  }
  return {
    kind,
    execute: <C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] =>
      closed ? commands.map(async () => open() as never) : open().execute(commands),
    subscribe(listener: (event: BackendEvent) => void) {
      const end = shared.subscribe(listener)
      unsubscribes.add(end)
      return end
    },
    ...(shared.watch && {
      watch(name: string, listener: () => void) {
        const end = shared.watch!(name, listener)
        unsubscribes.add(end)
        return end
      },
    }),
    announce: (name) => shared.announce?.(name),
    async *list(prefixes, waiters) {
      yield* open().list(prefixes, waiters)
    },
    diagnose: async () => open().diagnose(),
    async close() {
      closed = true
      for (const end of unsubscribes) end()
    },
  }
}
