/** Backends with one mistake each. The conformance suite must find every mistake. */
import type { Backend, Claim, Command, Hint, QueueView } from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors.ts'
import type { Moment } from '../../../src/backends/engine/lock-table.ts'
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
  listeners: new Set<(hint: Hint) => void>(),
  waiting: new Map<string, Claim & { readonly fence: number }>(),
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

  const nowOf = (): Moment => {
    if (closed) throw new BackendError('CLOSED', 'closed')
    return { monotonicMs: clocks.monotonicMs(), wallMs: clocks.wallMs() }
  }

  const settle = async (command: Command): Promise<unknown> => {
    const now = nowOf()
    const outcome = carryOut(command, now)
    announce(now)
    if (
      command.verb === 'join' &&
      typeof outcome === 'object' &&
      outcome &&
      'state' in outcome &&
      outcome.state === 'waiting'
    )
      waiting.set(command.entry.id, { ...command.entry, fence: outcome.fence })
    return outcome
  }

  const carryOut = (command: Command, now: Moment) => {
    switch (command.verb) {
      case 'join': {
        const standing = model.join(command.entry, now)
        if (errs('outcomes are no plain data')) return { ...standing, fence: new Date(1) as never }
        if (standing.state !== 'refused' || !errs('the holder of a refusal is hidden')) return standing
        const { holder: _, ...rest } = standing
        return rest
      }
      case 'renew':
        return model.renew(command.claim, command.ttlMs, now)
      case 'leave':
        waiting.delete(command.claim.id)
        return model.leave(command.claim, now, command.lingerMs, command.forGood)
      case 'look': {
        const view = model.view(command.name, now).find(({ name }) => name === command.name)
        return view ? cut(view, command.waiters) : null
      }
      case 'evict':
        return model.evict(command.name, command.fence, now)
    }
  }

  const tell = (hint: Hint): void => listeners.forEach((hear) => hear(hint))

  const announce = (now: Moment): void => {
    if (errs('nobody hears that it holds')) return
    for (const claim of waiting.values()) {
      if (model.renew(claim, 0, now).state !== 'held') continue
      waiting.delete(claim.id)
      tell({
        about: 'entry',
        name: claim.name,
        fence: claim.fence + (errs('hints name the ticket of another') ? 1 : 0),
      })
    }
  }

  return {
    kind: 'wrong',
    execute: (commands) => {
      const outcomes = errs('commands are carried out from the end')
        ? commands.toReversed().map(settle).toReversed()
        : commands.map(settle)
      return (errs('outcomes are out of order') ? outcomes.toReversed() : outcomes) as Promise<never>[]
    },
    listen: (hear) => {
      listeners.add(hear)
      return () => void (errs('a listener never ends') || listeners.delete(hear))
    },
    async *list(prefixes, waiters) {
      for (const prefix of errs('list knows one prefix') ? prefixes.slice(0, 1) : prefixes) {
        const pattern = errs('list reads patterns')
          ? new RegExp(`^${prefix.replaceAll(/[*%]/g, '.*').replaceAll('?', '.')}`)
          : undefined
        const views = model.view(pattern || errs('list shows every name') ? '' : prefix, nowOf())
        const page = views.filter(({ name }) => pattern?.test(name) ?? true).map((view) => cut(view, waiters))
        yield errs('list shows ids') ? page.map((view) => withIds(view, model.ids(view.name))) : page
      }
    },
    diagnose: async () => [
      { level: errs('something is wrong with it') ? 'error' : 'ok', subject: 'scope', text: 'wrong on purpose' },
    ],
    close: async () => {
      if (closed && errs('closing twice fails')) throw new Error('already closed')
      closed = !errs('closing changes nothing')
    },
  }

  function cut(view: QueueView, most = Infinity): QueueView {
    const more = view.waiters.length - most
    const rest = more > 0 && !errs('a view hides how many wait') ? { more } : {}
    return { ...view, waiters: view.waiters.slice(0, most), ...rest }
  }
}

function withIds(view: QueueView, ids: readonly string[]): QueueView {
  return { ...view, holders: view.holders.map((each, place) => ({ ...each, id: ids[place] })) }
}
