/**
 * A simulated wire between one process and a server.
 *
 * Requests travel on the global clock, so they arrive even if the sender is paused or dead. Replies
 * are buffered while the process is paused, and dropped if it is dead. The sender of a lost message
 * gets an error or no reply. Either way, the outcome of its request is unknown.
 */
import type { SimulatedRuntime } from '../../src/testing/simulated.ts'
import type { MessageFault, Network, MessageKind } from './plan.ts'
import type { Random } from './random.ts'
import type { WakeupChecker } from './wakeups.ts'

/** The far end of a wire. */
export interface Far {
  readonly label: string
  /** Set while the far end is unreachable. The sender gets an error or no reply. */
  readonly away: 'in silence' | 'with an error' | undefined
  /** The current extra latency of each request. */
  readonly slowMs: number
  /** Changes when all connections are lost, along with their in-flight messages. */
  readonly epoch: number
  evict(name: string, fencingToken: number): Promise<void>
  /** Loses all data. Some servers inject the plan's next message-triggered fault instead. */
  forget(): Promise<void>
}

export interface World {
  /** Timers of the network itself: never paused, never drifting. */
  readonly wires: SimulatedRuntime
  readonly network: Network
  readonly now: () => number
  readonly faultsUntilMs: number
  /** Whether all faults have ended. */
  readonly healed: () => boolean
  /**
   * Whether links keep the order that the backend contract promises, once all faults have ended.
   * Otherwise they reorder all messages, which must be safe too.
   */
  readonly keepsOrder: boolean
  /** A misdelivered wakeup may reach any of these subscribers. */
  readonly subscribers: Set<Subscriber>
  readonly wakeups: WakeupChecker
  readonly trace: ((line: string) => void) | undefined
}

export interface Subscriber {
  /** A misdelivered wakeup reaches another subscriber of the same name. */
  readonly name: string
  readonly wire: Wire
  /** Receives a message. Its type is known only to the sender. */
  hear(message: unknown): void
}

/** The receiving end of a process. It handles replies when the process is able to run. */
export class Inbox {
  readonly process: string
  standsStillUntil = 0
  dead = false
  readonly #runtime: SimulatedRuntime
  readonly #now: () => number

  constructor(process: string, runtime: SimulatedRuntime, now: () => number) {
    this.process = process
    this.#runtime = runtime
    this.#now = now
  }

  /** Runs a callback in the process now, or when the process resumes. */
  deliver(what: () => void): void {
    if (this.dead) return
    if (this.#now() < this.standsStillUntil) this.#runtime.after(0, what)
    else what()
  }
}

/** The delays and faults of one request. */
export interface Fate {
  readonly requestMs: number
  readonly replyMs: number
  readonly againMs: number | undefined
  /** The lock request is force-released this long after it was queued. */
  readonly evictAfterMs: number | undefined
  readonly forgets: boolean
  readonly lose: 'request' | 'reply' | undefined
  readonly silent: boolean
}

const CALM = {
  againMs: undefined,
  evictAfterMs: undefined,
  forgets: false,
  lose: undefined,
  silent: false,
} as const

export interface WireOptions {
  /** After this long without a reply, a call fails, as on real connections. Default: never. */
  readonly silenceMs?: number
  /**
   * Models TCP, where no request is duplicated. Instead, the connection breaks, the sender notices,
   * and the request arrives afterwards. By default, the request arrives twice, undetected.
   */
  readonly isTcp?: boolean
}

export class Wire {
  readonly inbox: Inbox
  readonly world: World
  /** Requests and replies are blocked until these times. */
  cutUntil: { requests: number; replies: number } = { requests: 0, replies: 0 }

  readonly #random: Random
  readonly #faults: readonly MessageFault[]
  readonly #silenceMs: number
  readonly #isTcp: boolean
  readonly #counts = new Map<MessageKind, number>()

  constructor(
    inbox: Inbox,
    world: World,
    random: Random,
    faults: readonly MessageFault[],
    { silenceMs = Infinity, isTcp = false }: WireOptions = {},
  ) {
    this.inbox = inbox
    this.world = world
    this.#random = random
    this.#faults = faults
    this.#silenceMs = silenceMs
    this.#isTcp = isTcp
  }

  /** Sends a request about `name` to `far`. */
  send<T>(op: MessageKind, far: Far, name: string, act: () => Promise<T>): Promise<T> {
    const { wires } = this.world
    const fate = this.fate(op)
    const count = this.#counts.get(op)!
    const { epoch } = far
    const arrive = (): Promise<T> => {
      const answer = act()
      // This only writes the trace. Errors are reported to the sender below, and a duplicate reply
      // is discarded.
      answer.then(
        (value) => this.world.trace && this.trace(`${op} ${count} at ${far.label}: ${show(value)}`),
        () => {},
      )
      if (fate.forgets) void far.forget()
      return answer
    }
    if (this.world.trace) this.trace(`${op} ${count} leaves for ${far.label}${showFate(fate)}`)
    return new Promise((resolve, reject) => {
      const reset = (ms: number, silent = fate.silent): void => {
        const afterMs = silent ? this.#silenceMs : ms
        if (afterMs < Infinity)
          wires.after(afterMs, () =>
            this.inbox.deliver(() => reject(new Error('the connection was reset'))),
          )
      }
      if (fate.lose === 'request' || this.world.now() < this.cutUntil.requests)
        return reset(fate.requestMs + fate.replyMs)
      const requestMs = fate.requestMs + far.slowMs
      if (fate.againMs !== undefined)
        wires.after(
          requestMs + fate.againMs,
          () => void (far.away === undefined && far.epoch === epoch && arrive()),
        )
      if (fate.againMs !== undefined && this.#isTcp) return reset(requestMs, false)
      wires.after(requestMs, () => {
        if (far.away === 'in silence') return reset(0, true)
        if (far.away !== undefined || far.epoch !== epoch) return reset(fate.replyMs)
        const back = (what: () => void): void => {
          const lost = fate.lose === 'reply' || this.world.now() < this.cutUntil.replies
          if (lost || far.epoch !== epoch) return reset(fate.replyMs)
          wires.after(fate.replyMs, () => this.inbox.deliver(what))
        }
        void arrive().then(
          (answer) => {
            const { fencingToken } = ([answer].flat()[0] ?? {}) as {
              readonly fencingToken?: number
            }
            if (fate.evictAfterMs !== undefined && fencingToken !== undefined)
              wires.after(fate.evictAfterMs, () => void far.evict(name, fencingToken))
            back(() => resolve(answer))
          },
          (error: unknown) => back(() => reject(error)),
        )
      })
    })
  }

  /**
   * Pushes an unsolicited message to `to`, at the other end of this wire. The message may be lost,
   * delayed, duplicated or misdelivered.
   */
  tell(to: Subscriber, message: unknown, text: string): void {
    const { network, subscribers } = this.world
    const random = [0, 1, 2, 3, 4].map(() => this.#random.next()) as [
      number,
      number,
      number,
      number,
      number,
    ]
    const fault = this.messageFault('wake')
    const send = (ms: number, subscriber: Subscriber): void =>
      this.later(ms, () => {
        if (this.world.trace) this.trace(`wake ${text} arrives at ${subscriber.wire.inbox.process}`)
        subscriber.wire.inbox.deliver(() => subscriber.hear(message))
      })
    if (random[0] < network.wakeLossRate || fault?.does === 'lose-request') {
      this.world.wakeups.excuse(this.inbox.process, 0)
      return this.trace('a wake is lost')
    }
    const delayMs = this.delay()
    send(delayMs, to)
    if (random[1] < network.wakeLateRate) send(delayMs + random[2] * network.tailMs, to)
    if (fault?.does === 'late-request' || fault?.does === 'again') send(delayMs + fault.ms, to)
    if (random[3] < network.wakeAstrayRate || fault?.does === 'astray') {
      const others = [...subscribers].filter(({ name }) => name === to.name)
      for (const other of others)
        if (other !== to) send(delayMs + random[4] * network.tailMs, other)
    }
  }

  /** Decides what happens to the next message of this kind. */
  fate(op: MessageKind): Fate {
    const fate = this.#drawFate(op)
    this.world.wakeups.recordMessage(this.inbox.process, fate)
    return fate
  }

  /**
   * Consumes the same number of random values for every message, so that removing a fault does not
   * change the rest of the schedule.
   */
  #drawFate(op: MessageKind): Fate {
    const { network } = this.world
    const random = this.#random
    const [request, reply] = [this.delay(), this.delay()]
    const [tail, long, lose, side, again, spread] = [0, 1, 2, 3, 4, 5].map(() => random.next())
    const fault = this.messageFault(op)
    if (this.world.healed()) return { ...CALM, requestMs: request, replyMs: reply }
    const tailMs = tail! < network.tailRate ? long! * network.tailMs : 0
    const lost = lose! < network.lossRate ? (side! < 0.5 ? 'request' : 'reply') : undefined
    const does = fault?.does
    const lateMs = fault?.ms ?? 0
    if (does === 'late-and-cut') this.later(request + reply + lateMs, () => this.#cut(4 * lateMs))
    return {
      requestMs: request + (side! < 0.5 ? tailMs : 0) + (does === 'late-request' ? lateMs : 0),
      replyMs:
        reply +
        (side! < 0.5 ? 0 : tailMs) +
        (does === 'late-reply' || does === 'late-and-cut' ? lateMs : 0),
      againMs:
        does === 'again' || does === 'evict-again'
          ? lateMs
          : again! < network.doubleRate
            ? spread! * network.tailMs
            : undefined,
      evictAfterMs: does === 'evict-again' ? Math.max(0, lateMs - 10) : undefined,
      forgets: does === 'forget',
      lose: does === 'lose-request' ? 'request' : does === 'lose-reply' ? 'reply' : lost,
      silent: spread! < network.silentRate,
    }
  }

  #cut(ms: number): void {
    const { now, faultsUntilMs } = this.world
    const until = Math.min(now() + ms, faultsUntilMs)
    this.world.wakeups.recordOutage(this.inbox.process, ms)
    this.cutUntil.requests = Math.max(this.cutUntil.requests, until)
    this.cutUntil.replies = Math.max(this.cutUntil.replies, until)
  }

  /** Returns the planned fault for the next message of this kind. */
  messageFault(op: MessageKind): MessageFault | undefined {
    const n = (this.#counts.get(op) ?? 0) + 1
    this.#counts.set(op, n)
    return this.#faults.find((fault) => fault.op === op && fault.n === n)
  }

  delay(): number {
    const { delayMs, jitterMs } = this.world.network
    return delayMs + this.#random.next() * jitterMs
  }

  later(ms: number, what: () => void): void {
    this.world.wires.after(ms, what)
  }

  trace(line: string): void {
    this.world.trace?.(`${this.inbox.process}: ${line}`)
  }
}

function show(value: unknown): string {
  if (Array.isArray(value)) return value.map(show).join('; ')
  if (typeof value !== 'object' || value === null) return String(value)
  return Object.entries(value)
    .filter(([key]) => key !== 'holderMetadata' && key !== 'incarnation')
    .map(([key, part]) => `${key} ${String(part)}`)
    .join(', ')
}

function showFate({ requestMs, replyMs, againMs, lose, silent }: Fate): string {
  const lost = lose ? `, ${lose} lost${silent ? ' in silence' : ''}` : ''
  const again = againMs === undefined ? '' : `, again after ${againMs.toFixed(1)}`
  return ` (${requestMs.toFixed(1)} there, ${replyMs.toFixed(1)} back${lost}${again})`
}
