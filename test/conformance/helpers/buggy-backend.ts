/** Backends with one deliberate bug each. The conformance suite must detect every bug. */

import type {
  Backend,
  RequestRef,
  Command,
  BackendEvent,
  QueueSnapshot,
} from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors/errors.ts'
import type { ClockReading } from '../../../src/queue/expiry.ts'
import type { Clocks } from '../../../src/runtime/runtime.ts'
import { Model, type QueueBug } from '../../queue/model.ts'

/** Bugs outside the queue logic. Bugs in the queue logic are in test/queue/model.ts. */
export type BackendBug =
  | 'promotions are not notified'
  | 'events have the wrong fencing token'
  | 'unsubscribe has no effect'
  | 'a renewal reports a cached fencing token'
  | 'results are out of order'
  | 'commands are applied in reverse order'
  | 'results are not plain data'
  | 'list exposes owner tokens'
  | 'list treats a prefix as a pattern'
  | 'list shows every name'
  | 'list uses only the first prefix'
  | 'a snapshot lacks the number of omitted waiters'
  | 'a snapshot has the time in seconds'
  | 'a snapshot has a constant time'
  | 'a rejection lacks the metadata of the holder'
  | 'diagnose reports an error'
  | 'closing changes nothing'
  | 'closing twice fails'

/** Creates the simulated server state that all backends of one fixture share. */
const createServerState = (bug?: QueueBug | BackendBug) => ({
  model: new Model(bug as QueueBug),
  listeners: new Set<(event: BackendEvent) => void>(),
  waiting: new Map<string, RequestRef & { readonly fencingToken: number }>(),
})

/** Returns a factory of backends that share one simulated server and have the given bug. */
export function createBuggyBackendFactory(
  clocks: Clocks,
  bug?: QueueBug | BackendBug,
): () => Backend {
  const shared = createServerState(bug)
  return () => createBuggyBackend(shared, clocks, bug)
}

function createBuggyBackend(
  { model, listeners, waiting }: ReturnType<typeof createServerState>,
  clocks: Clocks,
  bug?: QueueBug | BackendBug,
): Backend {
  const hasBug = (candidate: BackendBug): boolean => bug === candidate
  let isClosed = false
  const cachedTokens = new Map<string, number>()

  const readClocks = (): ClockReading => {
    if (isClosed) throw new BackendError('CLOSED', 'closed')
    return { monotonicMs: clocks.monotonicMs(), wallMs: clocks.wallMs() }
  }

  const executeCommand = async (command: Command): Promise<unknown> => {
    const now = readClocks()
    const outcome = apply(command, now)
    notifyPromoted()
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
        if (hasBug('a renewal reports a cached fencing token') && result.status === 'held')
          cachedTokens.set(command.request.ownerToken, result.fencingToken)
        if (hasBug('results are not plain data'))
          return { ...result, fencingToken: new Date(1) as never }
        if (result.status !== 'rejected' || !hasBug('a rejection lacks the metadata of the holder'))
          return result
        const { holderMetadata: _, ...rest } = result
        return rest
      }
      case 'renew': {
        const result = model.renew(command.ref, command.ttlMs, now)
        const fencingToken = cachedTokens.get(command.ref.ownerToken)
        return fencingToken && result.status === 'held' ? { ...result, fencingToken } : result
      }
      case 'release':
        waiting.delete(command.ref.ownerToken)
        return model.release(command.ref, now, command.retainMs, command.tombstone)
      case 'inspect': {
        const snapshot = model.list(command.name, now).find(({ name }) => name === command.name)
        const { holder, maxWaiters } = command
        if (!snapshot || !holder) return snapshot ? truncateWaiters(snapshot, maxWaiters) : null
        const holders = snapshot.holders.filter((each) => each.fencingToken === holder.fencingToken)
        return holders.length > 0 ? { ...snapshot, holders, waiters: [] } : null
      }
      case 'forceRelease':
        return model.forceRelease(command.name, command.fencingToken, now)
    }
  }

  const emit = (event: BackendEvent): void => listeners.forEach((listener) => listener(event))

  const notifyPromoted = (): void => {
    if (hasBug('promotions are not notified')) return
    // The model is slow, so compute each queue once, and not for each of its waiters.
    const names = new Set([...waiting.values()].map(({ name }) => name))
    const queues = new Map([...names].map((name) => [name, model.getQueueState(name)]))
    for (const ref of waiting.values()) {
      if (!queues.get(ref.name)!.holders.includes(ref.fencingToken)) continue
      waiting.delete(ref.ownerToken)
      emit({
        type: 'request-changed',
        name: ref.name,
        fencingToken: ref.fencingToken + (hasBug('events have the wrong fencing token') ? 1 : 0),
      })
    }
  }

  return {
    kind: 'wrong',
    execute: (commands) => {
      const outcomes = hasBug('commands are applied in reverse order')
        ? commands.toReversed().map(executeCommand).toReversed()
        : commands.map(executeCommand)
      return (
        hasBug('results are out of order') ? outcomes.toReversed() : outcomes
      ) as Promise<never>[]
    },
    subscribe: (listener) => {
      listeners.add(listener)
      return () => void (hasBug('unsubscribe has no effect') || listeners.delete(listener))
    },
    async *list(prefixes, waiters) {
      for (const prefix of hasBug('list uses only the first prefix')
        ? prefixes.slice(0, 1)
        : prefixes) {
        const pattern = hasBug('list treats a prefix as a pattern')
          ? new RegExp(`^${prefix.replaceAll(/[*%]/g, '.*').replaceAll('?', '.')}`)
          : undefined
        const snapshots = model.list(
          pattern || hasBug('list shows every name') ? '' : prefix,
          readClocks(),
        )
        const page = snapshots
          .filter(({ name }) => pattern?.test(name) ?? true)
          .map((snapshot) => truncateWaiters(snapshot, waiters))
        yield hasBug('list exposes owner tokens')
          ? page.map((snapshot) => withOwnerTokens(snapshot, model.getOwnerTokens(snapshot.name)))
          : page
      }
    },
    diagnose: async () => [
      {
        severity: hasBug('diagnose reports an error') ? 'error' : 'ok',
        check: 'scope',
        message: 'wrong on purpose',
      },
    ],
    close: async () => {
      if (isClosed && hasBug('closing twice fails')) throw new Error('already closed')
      isClosed = !hasBug('closing changes nothing')
    },
  }

  function truncateWaiters(snapshot: QueueSnapshot, maxWaiters = Infinity): QueueSnapshot {
    const omittedCount = snapshot.waiters.length - maxWaiters
    const rest =
      omittedCount > 0 && !hasBug('a snapshot lacks the number of omitted waiters')
        ? { omittedWaiters: omittedCount }
        : {}
    const waiters = snapshot.waiters.slice(0, maxWaiters)
    return { ...snapshot, waiters, nowMs: getReportedTime(), ...rest }
  }

  function getReportedTime(): number {
    if (hasBug('a snapshot has a constant time')) return Date.UTC(2026, 0)
    return clocks.wallMs() / (hasBug('a snapshot has the time in seconds') ? 1000 : 1)
  }
}

function withOwnerTokens(snapshot: QueueSnapshot, ownerTokens: readonly string[]): QueueSnapshot {
  return {
    ...snapshot,
    holders: snapshot.holders.map((holder, index) => ({ ...holder, id: ownerTokens[index] })),
  }
}
