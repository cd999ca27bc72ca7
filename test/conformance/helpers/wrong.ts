/** Backends with one mistake each. The conformance suite must find every mistake. */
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

/** Mistakes around the queue. Mistakes of the queue itself are in test/backends/engine/model.ts. */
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

/** What all backends of one coordinator share. */
const sharedBy = (mistake?: Mistake | Blunder) => ({
  model: new Model(mistake as Mistake),
  listeners: new Set<(hint: BackendEvent) => void>(),
  waiting: new Map<string, RequestRef & { readonly fencingToken: number }>(),
})

/** @returns makes a backend, as each process has one */
export function wrong(clocks: Clocks, mistake?: Mistake | Blunder): () => Backend {
  const shared = sharedBy(mistake)
  return () => backendWith(shared, clocks, mistake)
}

function backendWith(
  { model, listeners, waiting }: ReturnType<typeof sharedBy>,
  clocks: Clocks,
  mistake?: Mistake | Blunder,
): Backend {
  const errs = (blunder: Blunder): boolean => mistake === blunder
  let closed = false

  const nowOf = (): ClockReading => {
    if (closed) throw new BackendError('CLOSED', 'closed')
    return { monotonicMs: clocks.monotonicMs(), wallMs: clocks.wallMs() }
  }

  const settle = async (command: Command): Promise<unknown> => {
    const now = nowOf()
    const outcome = carryOut(command, now)
    announce(now)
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

  const carryOut = (command: Command, now: ClockReading) => {
    switch (command.op) {
      case 'acquire': {
        const standing = model.acquire(command.request, now)
        if (errs('outcomes are no plain data'))
          return { ...standing, fencingToken: new Date(1) as never }
        if (standing.status !== 'rejected' || !errs('the holder of a refusal is hidden'))
          return standing
        const { holderMetadata: _, ...rest } = standing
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

  const tell = (hint: BackendEvent): void => listeners.forEach((hear) => hear(hint))

  const announce = (now: ClockReading): void => {
    if (errs('nobody hears that it holds')) return
    for (const claim of waiting.values()) {
      if (model.renew(claim, 0, now).status !== 'held') continue
      waiting.delete(claim.ownerToken)
      tell({
        type: 'request-changed',
        name: claim.name,
        fencingToken: claim.fencingToken + (errs('hints name the ticket of another') ? 1 : 0),
      })
    }
  }

  return {
    kind: 'wrong',
    execute: (commands) => {
      const outcomes = errs('commands are carried out from the end')
        ? commands.toReversed().map(settle).toReversed()
        : commands.map(settle)
      return (
        errs('outcomes are out of order') ? outcomes.toReversed() : outcomes
      ) as Promise<never>[]
    },
    subscribe: (hear) => {
      listeners.add(hear)
      return () => void (errs('a listener never ends') || listeners.delete(hear))
    },
    async *list(prefixes, waiters) {
      for (const prefix of errs('list knows one prefix') ? prefixes.slice(0, 1) : prefixes) {
        const pattern = errs('list reads patterns')
          ? new RegExp(`^${prefix.replaceAll(/[*%]/g, '.*').replaceAll('?', '.')}`)
          : undefined
        const views = model.view(pattern || errs('list shows every name') ? '' : prefix, nowOf())
        const page = views
          .filter(({ name }) => pattern?.test(name) ?? true)
          .map((view) => cut(view, waiters))
        yield errs('list shows ids')
          ? page.map((view) => withIds(view, model.ids(view.name)))
          : page
      }
    },
    diagnose: async () => [
      {
        severity: errs('something is wrong with it') ? 'error' : 'ok',
        check: 'scope',
        message: 'wrong on purpose',
      },
    ],
    close: async () => {
      if (closed && errs('closing twice fails')) throw new Error('already closed')
      closed = !errs('closing changes nothing')
    },
  }

  function cut(view: QueueSnapshot, most = Infinity): QueueSnapshot {
    const more = view.waiters.length - most
    const rest = more > 0 && !errs('a view hides how many wait') ? { omittedWaiters: more } : {}
    return { ...view, waiters: view.waiters.slice(0, most), ...rest }
  }
}

function withIds(view: QueueSnapshot, ids: readonly string[]): QueueSnapshot {
  return { ...view, holders: view.holders.map((each, place) => ({ ...each, id: ids[place] })) }
}
