/** Backends with one deliberate bug each. The conformance suite must detect every bug. */
import type {
  Backend,
  RequestRef,
  Command,
  BackendEvent,
  QueueSnapshot,
} from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors.ts'
import type { ClockReading } from '../../../src/backends/engine/lock-table.ts'
import type { Clocks } from '../../../src/runtime/runtime.ts'
import type { Mistake } from '../../backends/engine/model.ts'
import { Model } from '../../backends/engine/model.ts'

/** Bugs outside the queue logic. Bugs in the queue logic are in test/backends/engine/model.ts. */
export type Blunder =
  | 'nobody hears that it holds'
  | 'hints name the ticket of another'
  | 'a listener never ends'
  | 'outcomes are out of order'
  | 'commands are carried out from the end'
  | 'outcomes are no plain data'
  | 'list shows ids'
  | 'list reads patterns'
  | 'list shows every name'
  | 'list knows one prefix'
  | 'a view hides how many wait'
  | 'the holder of a refusal is hidden'
  | 'something is wrong with it'
  | 'closing changes nothing'
  | 'closing twice fails'

/** Creates the simulated server state that all backends of one fixture share. */
const createServerState = (mistake?: Mistake | Blunder) => ({
  model: new Model(mistake as Mistake),
  listeners: new Set<(event: BackendEvent) => void>(),
  waiting: new Map<string, RequestRef & { readonly fencingToken: number }>(),
})

/** Returns a factory of backends that share one simulated server and have the given bug. */
export function wrong(clocks: Clocks, mistake?: Mistake | Blunder): () => Backend {
  const shared = createServerState(mistake)
  return () => backendWith(shared, clocks, mistake)
}

function backendWith(
  { model, listeners, waiting }: ReturnType<typeof createServerState>,
  clocks: Clocks,
  mistake?: Mistake | Blunder,
): Backend {
  const hasBug = (blunder: Blunder): boolean => mistake === blunder
  let closed = false

  const readClocks = (): ClockReading => {
    if (closed) throw new BackendError('CLOSED', 'closed')
    return { monotonicMs: clocks.monotonicMs(), wallMs: clocks.wallMs() }
  }

  const settle = async (command: Command): Promise<unknown> => {
    const now = readClocks()
    const outcome = apply(command, now)
    announce()
    if (
      command.op === 'acquire' &&
      typeof outcome === 'object' &&
      outcome &&
      'status' in outcome &&
      outcome.status === 'waiting'
    )
      waiting.set(command.request.ownerToken, {
        ...command.request,
        fencingToken: outcome.fencingToken,
      })
    return outcome
  }

  const apply = (command: Command, now: ClockReading) => {
    switch (command.op) {
      case 'acquire': {
        const result = model.acquire(command.request, now)
        if (hasBug('outcomes are no plain data'))
          return { ...result, fencingToken: new Date(1) as never }
        if (result.status !== 'rejected' || !hasBug('the holder of a refusal is hidden'))
          return result
        const { holderMetadata: _, ...rest } = result
        return rest
      }
      case 'renew':
        return model.renew(command.ref, command.ttlMs, now)
      case 'release':
        waiting.delete(command.ref.ownerToken)
        return model.release(command.ref, now, command.retainMs, command.tombstone)
      case 'inspect': {
        const view = model.view(command.name, now).find(({ name }) => name === command.name)
        return view ? cut(view, command.maxWaiters) : null
      }
      case 'forceRelease':
        return model.forceRelease(command.name, command.fencingToken, now)
    }
  }

  const emit = (event: BackendEvent): void => listeners.forEach((listener) => listener(event))

  const announce = (): void => {
    if (hasBug('nobody hears that it holds')) return
    for (const ref of waiting.values()) {
      if (!model.standing(ref.name).holders.includes(ref.fencingToken)) continue
      waiting.delete(ref.ownerToken)
      emit({
        type: 'request-changed',
        name: ref.name,
        fencingToken: ref.fencingToken + (hasBug('hints name the ticket of another') ? 1 : 0),
      })
    }
  }

  return {
    kind: 'wrong',
    execute: (commands) => {
      const outcomes = hasBug('commands are carried out from the end')
        ? commands.toReversed().map(settle).toReversed()
        : commands.map(settle)
      return (
        hasBug('outcomes are out of order') ? outcomes.toReversed() : outcomes
      ) as Promise<never>[]
    },
    subscribe: (listener) => {
      listeners.add(listener)
      return () => void (hasBug('a listener never ends') || listeners.delete(listener))
    },
    async *list(prefixes, waiters) {
      for (const prefix of hasBug('list knows one prefix') ? prefixes.slice(0, 1) : prefixes) {
        const pattern = hasBug('list reads patterns')
          ? new RegExp(`^${prefix.replaceAll(/[*%]/g, '.*').replaceAll('?', '.')}`)
          : undefined
        const views = model.view(
          pattern || hasBug('list shows every name') ? '' : prefix,
          readClocks(),
        )
        const page = views
          .filter(({ name }) => pattern?.test(name) ?? true)
          .map((view) => cut(view, waiters))
        yield hasBug('list shows ids')
          ? page.map((view) => withIds(view, model.ids(view.name)))
          : page
      }
    },
    diagnose: async () => [
      {
        severity: hasBug('something is wrong with it') ? 'error' : 'ok',
        check: 'scope',
        message: 'wrong on purpose',
      },
    ],
    close: async () => {
      if (closed && hasBug('closing twice fails')) throw new Error('already closed')
      closed = !hasBug('closing changes nothing')
    },
  }

  function cut(view: QueueSnapshot, most = Infinity): QueueSnapshot {
    const more = view.waiters.length - most
    const rest = more > 0 && !hasBug('a view hides how many wait') ? { omittedWaiters: more } : {}
    return { ...view, waiters: view.waiters.slice(0, most), ...rest }
  }
}

function withIds(view: QueueSnapshot, ids: readonly string[]): QueueSnapshot {
  return { ...view, holders: view.holders.map((each, place) => ({ ...each, id: ids[place] })) }
}
