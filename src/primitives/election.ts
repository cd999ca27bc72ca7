/** Elections: the candidates stand in a queue, and the first one is the leader. */
import type { QueueSnapshot } from '../contract.ts'
import { ClosedError, ForceReleasedError } from '../errors.ts'
import { warn } from '../util/warnings.ts'
import { jsonable } from '../util/json.ts'
import type { LeaseHandle, Lease } from '../core/lease.ts'
import { look, observe } from '../admin/inspect.ts'
import type { AcquireOptions, Request, Shape } from '../core/options.ts'
import { checkKnown, checkName, checkSignal } from '../util/validate.ts'
import { queueName, requestOf } from '../core/options.ts'
import type { Session } from '../core/client-context.ts'
import type { OwnerInfo } from '../core/owner-info.ts'
import { decodeWho } from '../core/owner-info.ts'
import type { Lockable, Scope } from './lockable.ts'
import { lockOf } from './mutex.ts'
import { obtain } from './acquire-in-context.ts'

const LEADER: Shape = { kind: 'election', mode: 'leader', weight: 1, capacity: 1 }
const KNOWN_TO_OBSERVE = new Set(['signal'])

/** The leader as others see it. */
export interface Leader {
  /** The number of the term. */
  readonly fencingToken: bigint
  /** The process, with the `label` that the candidate gave: its address, for example. */
  readonly owner: Partial<OwnerInfo>
}

export interface Election extends Lockable {
  /** The current leader. Show it to people, but never base a decision on it. `undefined`: nobody leads. */
  leader(): Promise<Leader | undefined>
  /**
   * Yield the current leader, and then each change, until `signal` aborts. It looks once a second, so it may miss a short term. After the first
   * answer, the loop keeps going while the server is down.
   */
  observe(options?: { readonly signal?: AbortSignal }): AsyncIterableIterator<Leader | undefined>
}

export function election(scope: Scope, name: string): Election {
  checkName(name)
  const { session, defaults } = scope
  const queue = queueName('election', defaults.prefix, name)

  async function* changes(signal: AbortSignal | undefined): AsyncGenerator<Leader | undefined> {
    let seen: bigint | null | undefined = null
    for await (const view of observe(session, name, queue, signal)) {
      const current = leaderIn(view)
      if (current?.fencingToken === seen) continue
      seen = current?.fencingToken
      yield current
    }
  }

  return {
    leader: async () => leaderIn(await look(session, name, queue)),
    observe: (options = {}) => {
      checkKnown(options, KNOWN_TO_OBSERVE)
      checkSignal(options.signal)
      return changes(options.signal)
    },
    ...lockOf(scope, name, LEADER),
  }
}

/** Campaign, lead, and campaign again. */
export function elect(
  scope: Scope,
  name: string,
  options: AcquireOptions = {},
): AsyncGenerator<Lease> {
  const request = requestOf(name, LEADER, options, scope.defaults)
  // Ignore the default `wait` of `connect`. It is meant for locks, and would end the loop while somebody else leads.
  return terms(
    scope,
    options.wait === undefined ? { ...request, waitMs: Infinity, coversServer: true } : request,
  )
}

async function* terms({ session }: Scope, request: Request): AsyncGenerator<Lease> {
  if (session.closed) throw new ClosedError(request.name)
  let isEvicted = false
  while (!request.signal?.aborted && !session.closed) {
    // An operator ends a campaign or a term, but not the program: a replica that left the loop would never lead again.
    if (isEvicted) {
      const text = `an operator has removed this process from the election "${request.name}". It stands again, at the back of the queue.`
      warn('FORCE_RELEASED', `${text} To keep it out, stop the program.`)
    }
    const current = await campaign(session, request)
    if (!current) return
    if (current !== 'evicted') {
      // The body of the loop runs under this lease.
      const ended = session.runUnder([current.entry])
      try {
        yield current
      } finally {
        await current.release()
        ended()
      }
    }
    isEvicted = current === 'evicted' || current.loss?.reason === 'force-released'
  }
}

/** Stand until elected; `undefined` when the candidate's own signal ended the campaign, or `close()`. */
async function campaign(
  session: Session,
  request: Request,
): Promise<LeaseHandle | 'evicted' | undefined> {
  try {
    return await obtain(session, request)
  } catch (error) {
    if (error instanceof ForceReleasedError) return 'evicted'
    if (
      error instanceof ClosedError ||
      (request.signal?.aborted && error === request.signal.reason)
    )
      return undefined
    throw error
  }
}

function leaderIn(view: QueueSnapshot | undefined): Leader | undefined {
  const first = view?.holders[0]
  // After its `maxHold`, a leader has time to stop, and leads no longer.
  if (!first || first.retained) return undefined
  return jsonable({ fencingToken: BigInt(first.fencingToken), owner: decodeWho(first.metadata) })
}
