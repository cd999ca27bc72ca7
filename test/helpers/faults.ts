/**
 * Simulates a bad network between the core and a coordinator.
 *
 * It wraps any backend. A plan says for each call what happens on the way: requests, replies and hints take time, are lost, come twice, or
 * overtake each other. Delays are timers of the given runtime, so they work in simulated time. If a process is paused, its messages arrive
 * when it goes on.
 *
 * A request that was sent still arrives after its caller has given up, as on a real network.
 */
import { BackendError } from '../../src/errors.ts'
import type {
  Backend,
  Command,
  Diagnostic,
  BackendEvent,
  CommandResult,
  QueueSnapshot,
  Op,
} from '../../src/contract.ts'
import type { Runtime } from '../../src/runtime/runtime.ts'
import { pause, realRuntime } from '../../src/runtime/runtime.ts'

/** A plan decides about these: commands, the other methods of a backend, and hints. */
export type CallKind = Op | 'list' | 'diagnose' | 'close' | 'hint'

/** The entry or name that a call is about. For `list`, `name` is the prefix. It is `''` for a call that is about no name. */
export interface CallTarget {
  readonly name: string
  readonly ownerToken?: string
}

/** A fault says what happens to one call, or to one hint. */
export interface Fault {
  /** How long the request, or the hint, is on its way. */
  readonly requestMs?: number
  /** How long the reply is on its way. */
  readonly replyMs?: number
  /** `request`: it never arrives. `reply`: it is carried out, but the caller gets no answer. For a hint, both mean the same. */
  readonly lose?: 'request' | 'reply'
  /** The caller of a lost call never gets an answer. Without this, the caller gets an error when the answer would have come. */
  readonly silent?: boolean
  /** The call arrives a second time, this much later. Only the first arrival is answered. */
  readonly againMs?: number
  /** The call does not arrive, and the caller gets this error. */
  readonly fail?: Error
}

/** Says what happens to the `n`-th call of a verb, counted from 1. `undefined`: nothing does. */
export type Plan = (op: CallKind, target: CallTarget, n: number) => Fault | undefined

/**
 * `lossy`: every fifth request or reply is lost, with an error or in silence. `deaf`: hints never arrive. `silent`: nothing is ever
 * answered. `broken`: everything fails. `chaos`: calls are slow, overtake each other, arrive twice, or are lost.
 */
export type Preset = 'lossy' | 'deaf' | 'silent' | 'broken' | 'chaos'

/**
 * Put a bad network in front of a backend.
 *
 * @param runtime its timers make the delays, and the presets use its random numbers
 */
export function faulty(
  backend: Backend,
  plan: Plan | Preset,
  runtime: Runtime = realRuntime,
): Backend {
  return new Faulty(backend, typeof plan === 'string' ? preset(plan, runtime) : plan, runtime)
}

function preset(name: Preset, runtime: Runtime): Plan {
  const upTo = (ms: number): number => runtime.random() * ms
  const oneIn = (n: number): boolean => runtime.random() < 1 / n
  const lost = (): Fault => ({
    lose: oneIn(2) ? 'request' : 'reply',
    silent: oneIn(2),
    requestMs: upTo(20),
  })
  switch (name) {
    case 'lossy':
      return () => (oneIn(5) ? lost() : undefined)
    case 'deaf':
      return (op) => (op === 'hint' ? { lose: 'request' } : undefined)
    case 'silent':
      return () => ({ lose: 'request', silent: true })
    case 'broken':
      return () => ({ fail: new BackendError('UNAVAILABLE', 'the connection was reset') })
    case 'chaos':
      return () => {
        if (oneIn(10)) return lost()
        const ways = {
          requestMs: upTo(oneIn(10) ? 2000 : 20),
          replyMs: upTo(oneIn(10) ? 2000 : 20),
        }
        return oneIn(10) ? { ...ways, againMs: upTo(5000) } : ways
      }
  }
}

class Faulty implements Backend {
  readonly kind: string

  readonly #inner: Backend
  readonly #plan: Plan
  readonly #runtime: Runtime
  readonly #calls = new Map<CallKind, number>()

  constructor(inner: Backend, plan: Plan, runtime: Runtime) {
    this.#inner = inner
    this.#plan = plan
    this.#runtime = runtime
    this.kind = inner.kind
  }

  /** Each command has its own fault. But commands for one name arrive in the order of the list. */
  execute<C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] {
    const arrivals = new Map<string, Promise<void>>()
    return commands.map((command) => {
      const target = targetOf(command)
      const before = arrivals.get(target.name)
      let arrived = (): void => {}
      if (commands.length > 1)
        arrivals.set(target.name, new Promise((resolve) => (arrived = resolve)))
      return this.#carry(
        command.op,
        target,
        () => this.#inner.execute([command])[0]!,
        before,
        arrived,
      )
    })
  }

  subscribe(hear: (hint: BackendEvent) => void): () => void {
    return this.#inner.subscribe((hint) =>
      this.#deliver('hint', { name: hint.type === 'resync' ? '' : hint.name }, () => hear(hint)),
    )
  }

  async *list(
    prefixes: readonly string[],
    waiters?: number,
  ): AsyncGenerator<readonly QueueSnapshot[]> {
    const pages = this.#inner.list(prefixes, waiters)[Symbol.asyncIterator]()
    for (;;) {
      const { done, value } = await this.#carry('list', { name: prefixes[0] ?? '' }, () =>
        pages.next(),
      )
      if (done) return
      yield value
    }
  }

  diagnose(): Promise<readonly Diagnostic[]> {
    return this.#carry('diagnose', { name: '' }, () => this.#inner.diagnose())
  }

  close(): Promise<void> {
    return this.#carry('close', { name: '' }, () => this.#inner.close())
  }

  /**
   * Send a call, and bring its answer back.
   *
   * @param before resolves when it may arrive
   * @param arrived is called when it has arrived, or never will
   */
  async #carry<T>(
    op: CallKind,
    target: CallTarget,
    call: () => Promise<T>,
    before?: Promise<void>,
    arrived: () => void = () => {},
  ): Promise<T> {
    const fault = this.#next(op, target) ?? {}
    try {
      if (fault.requestMs !== undefined) await this.#pass(fault.requestMs)
      if (before) await before
      if (fault.fail) {
        await this.#pass(fault.replyMs)
        throw fault.fail
      }
      if (fault.lose === 'request') return await this.#lost(op, fault)
      if (fault.againMs !== undefined) this.#again(fault.againMs, call)
      // An error takes as long on its way back as a result.
      const answer = call()
      arrived()
      await Promise.allSettled([answer])
      if (fault.lose === 'reply') return await this.#lost(op, fault)
      await this.#pass(fault.replyMs)
      return await answer
    } finally {
      arrived()
    }
  }

  /** Let a request arrive a second time, and ignore the answer. */
  #again(ms: number, call: () => Promise<unknown>): void {
    void this.#pass(ms)
      .then(call)
      .catch(() => {})
  }

  async #lost(op: CallKind, fault: Fault): Promise<never> {
    if (fault.silent) await new Promise<never>(() => {})
    await this.#pass(fault.replyMs)
    throw new BackendError('UNAVAILABLE', `the ${fault.lose} of ${op} was lost`)
  }

  #deliver(op: CallKind, target: CallTarget, message: () => void): void {
    const fault = this.#next(op, target)
    if (!fault) return message()
    if (fault.lose !== undefined || fault.fail) return
    const requestMs = fault.requestMs ?? 0
    void this.#pass(requestMs).then(message)
    if (fault.againMs !== undefined) void this.#pass(requestMs + fault.againMs).then(message)
  }

  #next(op: CallKind, target: CallTarget): Fault | undefined {
    const n = (this.#calls.get(op) ?? 0) + 1
    this.#calls.set(op, n)
    return this.#plan(op, target, n)
  }

  async #pass(ms: number = 0): Promise<void> {
    if (ms === 0) return
    // A message on its way keeps the process alive, as an open socket would.
    await pause(this.#runtime, ms)
  }
}

function targetOf(command: Command): CallTarget {
  if ('request' in command)
    return { name: command.request.name, ownerToken: command.request.ownerToken }
  if ('ref' in command) return { name: command.ref.name, ownerToken: command.ref.ownerToken }
  return { name: command.name }
}
