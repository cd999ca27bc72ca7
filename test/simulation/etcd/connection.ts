/**
 * A simulated connection from one process to one etcd member, replacing
 * `src/backends/etcd/connection.ts`. Its calls and streams all end when it closes.
 *
 * Messages arrive in FIFO order across all streams. A lost message closes the connection or makes
 * it unresponsive.
 */
import type { EtcdError } from '../../../src/backends/etcd/errors.ts'
import { GRPC_STATUS } from '../../../src/backends/etcd/errors.ts'
import type {
  Connection,
  WatchListener,
  WatchStream,
} from '../../../src/backends/etcd/connection.ts'
import type {
  Method,
  RpcRequest,
  RpcResponse,
  MessageInit,
} from '../../../src/backends/etcd/rpc.ts'
import type { SimulatedRuntime } from '../../../src/testing/simulated.ts'
import type { MessageKind } from '../plan.ts'
import type { Fate, Wire } from '../wire.ts'
import type { Cluster, Served } from './cluster.ts'
import { Refusal } from './keys.ts'
import type { Member } from './member.ts'

/** The member's end of a stream. */
export interface MemberSide {
  readonly process: string
  readonly dead: boolean
  /** Sends a response. */
  tell(response: unknown, op: MessageKind): void
  /** Ends the stream. */
  end(): void
}

/** A member that accepts no connection within this time counts as down. */
const CONNECT_MS = 1000
const LEASE_PROPOSALS: ReadonlySet<Method> = new Set(['LeaseGrant', 'LeaseRevoke'])

export class SimulatedConnection implements Connection {
  readonly endpoint: string
  readonly #error: typeof EtcdError
  readonly #cluster: Cluster
  readonly #member: Member
  readonly #wire: Wire
  /** The messages of all streams, in each direction. */
  readonly #there: Lane
  readonly #back: Lane
  /** Callbacks of the open calls, the streams and the client, notified when the connection ends. */
  readonly #open = new Set<(error: Error) => void>()
  #ended: Error | undefined
  /** Whether all messages are dropped, without either end being notified. */
  #silent = false

  private constructor(cluster: Cluster, member: Member, error: typeof EtcdError, wire: Wire) {
    this.#error = error
    this.endpoint = member.endpoint
    this.#cluster = cluster
    this.#member = member
    this.#wire = wire
    this.#there = new Lane(wire, 'requests')
    this.#back = new Lane(wire, 'replies')
  }

  static async open(
    cluster: Cluster,
    member: Member,
    error: typeof EtcdError,
    wire: Wire,
    runtime: SimulatedRuntime,
    lost: (error: Error) => void,
    closing: AbortSignal,
  ): Promise<SimulatedConnection> {
    const connection = new SimulatedConnection(cluster, member, error, wire)
    member.connections.add(connection)
    closing.addEventListener('abort', () => connection.#end(new Error('the connection was ended')))
    const late = runtime.after(CONNECT_MS, () =>
      connection.#end(new Error(`no connection within ${CONNECT_MS} ms`)),
    )
    const ended = new Promise<never>((_, reject) => connection.#open.add(reject))
    await Promise.race([wire.send('connect', member, '', async () => {}), ended]).finally(() =>
      late.cancel(),
    )
    connection.#open.add(lost)
    return connection
  }

  call<M extends Method>(method: M, requests: readonly RpcRequest<M>[]): Promise<RpcResponse<M>[]> {
    return Promise.all(requests.map((request) => this.#call(method, request)))
  }

  async #call<M extends Method>(method: M, request: RpcRequest<M>): Promise<RpcResponse<M>> {
    return new Promise<RpcResponse<M>>((resolve, reject) => {
      if (this.#ended) return reject(this.#said(this.#ended))
      const failed = (error: Error): void => {
        this.#open.delete(failed)
        reject(this.#said(error))
      }
      this.#open.add(failed)
      if (this.#silent) return
      const verb = verbOf(method, request)
      const isProposal = verb === 'acquire' || verb === 'release' || LEASE_PROPOSALS.has(method)
      const serve = (): Promise<Served> =>
        this.#cluster.serve(this.#member, method, request, isProposal)
      this.#wire.send(verb, this.#member, '', serve).then(
        ({ answer, error }) => {
          if (this.#ended || this.#silent) return
          this.#open.delete(failed)
          if (error) reject(this.#said(error))
          else resolve(answer as RpcResponse<M>)
        },
        (error: Error) => this.#end(error),
      )
    })
  }

  watch(hear: WatchListener): WatchStream {
    if (this.#ended) throw this.#said(this.#ended)
    let over = false
    let tell!: () => void
    const ended = new Promise<void>((resolve) => (tell = resolve))
    const failed = (): void => {
      over = true
      this.#open.delete(failed)
      this.#cluster.closed(side)
      tell()
    }
    this.#open.add(failed)
    const say = (fate: Fate, what: () => void): void => {
      if (this.#isLost(fate)) return
      this.#back.carry(fate.replyMs, () => {
        if (!over && !this.#ended && !this.#silent) what()
      })
    }
    const wire = this.#wire
    const side: MemberSide = {
      process: wire.inbox.process,
      get dead() {
        return wire.inbox.dead
      },
      tell: (response, op) =>
        say(this.#wire.fate(op), () => hear(response as RpcResponse<'Watch'>)),
      end: () => say(this.#wire.fate('watch'), failed),
    }
    this.#cluster.opened(side, this.#member)
    return {
      ended,
      send: (request) => {
        if (over || this.#silent) return
        const fate = this.#wire.fate('watch')
        if (this.#isLost(fate)) return
        this.#there.carry(fate.requestMs, () => {
          if (!this.#ended && !over) this.#cluster.watch(side, this.#member, request)
        })
      },
      end: failed,
    }
  }

  /** Resets the connection. The process is notified as soon as it is able to run. */
  reset(): void {
    this.#wire.inbox.deliver(() => this.#end(new Error('the connection was reset')))
  }

  #end(error: Error): void {
    if (this.#ended) return
    this.#ended = error
    for (const failed of [...this.#open]) failed(error)
    this.#open.clear()
    this.#member.connections.delete(this)
  }

  /**
   * Returns the error that the client reports: the member's rejection, or "unavailable" if the
   * outcome is unknown.
   */
  #said(error: Error): EtcdError {
    return new this.#error(
      error instanceof Refusal ? error.grpc : GRPC_STATUS.unavailable,
      error.message,
    )
  }

  /** Whether a message of a stream is lost. If so, the connection is lost, too. */
  #isLost({ lose, silent }: Fate): boolean {
    if (!lose) return false
    if (silent) this.#silent = true
    else this.#wire.later(1, () => this.reset())
    return true
  }
}

/**
 * One direction of a connection. Messages arrive in FIFO order, and are buffered during a
 * partition.
 */
class Lane {
  readonly #wire: Wire
  readonly #way: 'requests' | 'replies'
  #lastAt = 0

  constructor(wire: Wire, way: 'requests' | 'replies') {
    this.#wire = wire
    this.#way = way
  }

  carry(ms: number, what: () => void): void {
    const { world, cutUntil, inbox } = this.#wire
    this.#lastAt = Math.max(this.#lastAt, world.now() + ms, cutUntil[this.#way])
    this.#wire.later(
      this.#lastAt - world.now(),
      this.#way === 'requests' ? what : () => inbox.deliver(what),
    )
  }
}

/** Classifies a call for the plan by its effect on a lock request. Read-only calls are `read`. */
function verbOf(method: Method, message: object): MessageKind {
  if (method === 'LeaseKeepAlive') return 'renew'
  if (method !== 'Txn') return 'read'
  return has('requestPut', message)
    ? 'acquire'
    : has('requestDeleteRange', message)
      ? 'release'
      : 'read'
}

function has(
  step: 'requestPut' | 'requestDeleteRange',
  { success = [], failure = [] }: MessageInit<'TxnRequest'>,
): boolean {
  return [...success, ...failure].some(
    (each) => each[step] !== undefined || (each.requestTxn && has(step, each.requestTxn)),
  )
}
