import type { Backend, Command, BackendEvent, CommandResult } from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors.ts'

/** A backend of its own over a shared one. Closing it ends its own listeners, and the shared backend stays open. */
export function viewOf(shared: Backend): Backend {
  const { kind } = shared
  const endings = new Set<() => void>()
  let closed = false
  const open = (): Backend => {
    if (closed) throw new BackendError('CLOSED', 'this view was closed')
    return shared
  }
  return {
    kind,
    execute: <C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] =>
      closed ? commands.map(async () => open() as never) : open().execute(commands),
    subscribe(hear: (hint: BackendEvent) => void) {
      const end = shared.subscribe(hear)
      endings.add(end)
      return end
    },
    async *list(prefixes, waiters) {
      yield* open().list(prefixes, waiters)
    },
    diagnose: async () => open().diagnose(),
    async close() {
      closed = true
      for (const end of endings) end()
    },
  }
}
