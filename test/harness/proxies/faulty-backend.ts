/**
 * Injects network faults between the client and any backend.
 *
 * A plan decides for each call whether its request, reply or event is delayed, lost, duplicated or
 * reordered. Delays use the given runtime's timers, so they work in simulated time, and a paused
 * process receives its messages when it resumes.
 *
 * As on a real network, a request that is in flight still arrives after its caller has timed out.
 */

import type {
  Backend,
  Command,
  Diagnostic,
  BackendEvent,
  CommandResult,
  QueueSnapshot,
  Op,
} from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors/errors.ts'
import { realRuntime, type Runtime, sleepFor } from '../../../src/runtime/runtime.ts'

/** The calls that a plan can affect: commands, other backend methods, and events (`event`). */
export type CallKind = Op | 'list' | 'diagnose' | 'close' | 'event'

/**
 * The request or lock that a call concerns. `name` is the prefix for `list`, and `''` if the call
 * concerns no lock.
 */
export interface CallTarget {
  readonly name: string
  readonly ownerToken?: string
}

/** What happens to one call or one event. */
export interface Fault {
  /** The delay of the request or event. */
  readonly requestMs?: number
  /** The delay of the reply. */
  readonly replyMs?: number
  /**
   * `request`: the call is never executed. `reply`: it is executed, but its reply is lost. For an
   * event, both drop it.
   */
  readonly lose?: 'request' | 'reply'
  /** Whether a lost call hangs forever. By default it rejects when its reply would have arrived. */
  readonly silent?: boolean
  /** Delivers a duplicate of the call after this delay. The duplicate's reply is discarded. */
  readonly duplicateAfterMs?: number
  /** Rejects the call with this error, without executing it. */
  readonly fail?: Error
}

/**
 * Returns the fault for the `n`-th call of an operation, counted from 1, or `undefined` for none.
 */
export type FaultPlan = (op: CallKind, target: CallTarget, n: number) => Fault | undefined

/**
 * - `lossy`: one in five requests or replies is lost, with or without an error.
 * - `no-events`: all events are dropped.
 * - `silent`: every call hangs.
 * - `broken`: every call fails.
 * - `chaos`: calls are delayed, reordered, duplicated or lost.
 */
export type FaultPreset = 'lossy' | 'no-events' | 'silent' | 'broken' | 'chaos'

/**
 * Wraps a backend in a faulty network.
 *
 * @param runtime - Provides the timers for delays and the random numbers for presets.
 */
export function createFaultyBackend(
  backend: Backend,
  plan: FaultPlan | FaultPreset,
  runtime: Runtime = realRuntime,
): Backend {
  return new FaultyBackend(
    backend,
    typeof plan === 'string' ? createPresetPlan(plan, runtime) : plan,
    runtime,
  )
}

function createPresetPlan(name: FaultPreset, runtime: Runtime): FaultPlan {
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
    case 'no-events':
      return (op) => (op === 'event' ? { lose: 'request' } : undefined)
    case 'silent':
      return () => ({ lose: 'request', silent: true })
    case 'broken':
      return () => ({ fail: new BackendError('UNAVAILABLE', 'the connection was reset') })
    case 'chaos':
      return () => {
        if (oneIn(10)) return lost()
        const delays = {
          requestMs: upTo(oneIn(10) ? 2000 : 20),
          replyMs: upTo(oneIn(10) ? 2000 : 20),
        }
        return oneIn(10) ? { ...delays, duplicateAfterMs: upTo(5000) } : delays
      }
  }
}

class FaultyBackend implements Backend {
  readonly kind: string
  readonly policy: Backend['policy']

  readonly #inner: Backend
  readonly #plan: FaultPlan
  readonly #runtime: Runtime
  readonly #calls = new Map<CallKind, number>()

  constructor(inner: Backend, plan: FaultPlan, runtime: Runtime) {
    this.#inner = inner
    this.#plan = plan
    this.#runtime = runtime
    this.kind = inner.kind
    this.policy = inner.policy
  }

  /** Each command gets its own fault, but commands for one name arrive in batch order. */
  execute<C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] {
    const arrivals = new Map<string, Promise<void>>()
    return commands.map((command) => {
      const target = targetOf(command)
      const before = arrivals.get(target.name)
      let arrived = (): void => {}
      if (commands.length > 1)
        arrivals.set(target.name, new Promise((resolve) => (arrived = resolve)))
      return this.#transmit(
        command.op,
        target,
        () => this.#inner.execute([command])[0]!,
        before,
        arrived,
      )
    })
  }

  subscribe(listener: (event: BackendEvent) => void): () => void {
    return this.#inner.subscribe((event) =>
      this.#deliver('event', { name: 'name' in event ? event.name : '' }, () => listener(event)),
    )
  }

  watch(name: string, listener: () => void): () => void {
    return this.#inner.watch?.(name, () => this.#deliver('event', { name }, listener)) ?? (() => {})
  }

  announce(name: string): void {
    this.#inner.announce?.(name)
  }

  async *list(
    prefixes: readonly string[],
    waiters?: number,
  ): AsyncGenerator<readonly QueueSnapshot[]> {
    const pages = this.#inner.list(prefixes, waiters)[Symbol.asyncIterator]()
    for (;;) {
      const { done, value } = await this.#transmit('list', { name: prefixes[0] ?? '' }, () =>
        pages.next(),
      )
      if (done) return
      yield value
    }
  }

  diagnose(): Promise<readonly Diagnostic[]> {
    return this.#transmit('diagnose', { name: '' }, () => this.#inner.diagnose())
  }

  close(): Promise<void> {
    return this.#transmit('close', { name: '' }, () => this.#inner.close())
  }

  /**
   * Delivers a call and its reply, subject to the planned fault.
   *
   * @param before - The call does not arrive until this resolves.
   * @param arrived - Called when the call has arrived or was lost.
   */
  async #transmit<T>(
    op: CallKind,
    target: CallTarget,
    call: () => Promise<T>,
    before?: Promise<void>,
    arrived: () => void = () => {},
  ): Promise<T> {
    const fault = this.#next(op, target) ?? {}
    try {
      if (fault.requestMs !== undefined) await this.#delay(fault.requestMs)
      if (before) await before
      if (fault.fail) {
        await this.#delay(fault.replyMs)
        throw fault.fail
      }
      if (fault.lose === 'request') return await this.#lost(op, fault)
      if (fault.duplicateAfterMs !== undefined) this.#duplicate(fault.duplicateAfterMs, call)
      // An error reply is delayed like a result.
      const reply = call()
      arrived()
      await Promise.allSettled([reply])
      if (fault.lose === 'reply') return await this.#lost(op, fault)
      await this.#delay(fault.replyMs)
      return await reply
    } finally {
      arrived()
    }
  }

  /** Delivers a duplicate request after `ms`, and discards its reply. */
  #duplicate(ms: number, call: () => Promise<unknown>): void {
    void this.#delay(ms)
      .then(call)
      .catch(() => {})
  }

  async #lost(op: CallKind, fault: Fault): Promise<never> {
    if (fault.silent) await new Promise<never>(() => {})
    await this.#delay(fault.replyMs)
    throw new BackendError('UNAVAILABLE', `the ${fault.lose} of ${op} was lost`)
  }

  #deliver(op: CallKind, target: CallTarget, message: () => void): void {
    const fault = this.#next(op, target)
    if (!fault) return message()
    if (fault.lose !== undefined || fault.fail) return
    const requestMs = fault.requestMs ?? 0
    void this.#delay(requestMs).then(message)
    if (fault.duplicateAfterMs !== undefined)
      void this.#delay(requestMs + fault.duplicateAfterMs).then(message)
  }

  #next(op: CallKind, target: CallTarget): Fault | undefined {
    const n = (this.#calls.get(op) ?? 0) + 1
    this.#calls.set(op, n)
    return this.#plan(op, target, n)
  }

  async #delay(ms: number = 0): Promise<void> {
    if (ms === 0) return
    // A message in flight keeps the process alive, as an open socket would.
    await sleepFor(this.#runtime, ms)
  }
}

function targetOf(command: Command): CallTarget {
  if ('request' in command)
    return { name: command.request.name, ownerToken: command.request.ownerToken }
  if ('ref' in command) return { name: command.ref.name, ownerToken: command.ref.ownerToken }
  return { name: command.name }
}
