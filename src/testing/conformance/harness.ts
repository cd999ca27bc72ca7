/** The tests of the suite are written with a `Trial`: it has one coordinator, one name, and short methods for the verbs. */
import assert from 'node:assert/strict'
import type {
  Backend,
  RequestRef,
  Command,
  LockRequest,
  HeldResult,
  BackendEvent,
  CommandResult,
  QueueSnapshot,
  RejectedResult,
  RenewResult,
  AcquireResult,
  WaitingResult,
} from '../../contract.ts'
import { MAX_CAPACITY } from '../../contract.ts'
import { realRuntime } from '../../runtime/runtime.ts'

/** A coordinator under test, and functions to control it. */
export interface BackendFixture {
  /** Makes a backend, as each process has one. All of them have this coordinator. */
  readonly createBackend: () => Backend | Promise<Backend>
  /** Let that much of the coordinator's time pass: sleep, or move a simulated clock. */
  readonly advance: (ms: number) => Promise<void>
  /** Await an answer that comes only while a simulated clock is moved. Default: just await it. */
  readonly runUntilSettled?: <T>(work: Promise<T>) => Promise<T>
  /** Called after the test, when its backends are closed. */
  readonly teardown?: () => Promise<void>
}

/** Sentences of the contract, and the test of each. */
export type Sentences = Readonly<Record<string, (trial: Trial) => Promise<void>>>

/** An entry that was put in, with the ticket it drew. */
export interface Ticket extends LockRequest {
  readonly fencingToken: number
}

export type Wanted = Partial<LockRequest> & { readonly on?: Backend }

export const READER: Pick<LockRequest, 'weight' | 'capacity'> = {
  weight: 1,
  capacity: MAX_CAPACITY,
}

export class Trial {
  readonly backend: Backend
  readonly ttlMs: number
  /** The name that the test is about. All names of a test begin with it, and no other test's names do. */
  readonly name: string = `suite:${realRuntime.token()}`

  readonly #coordinator: BackendFixture
  readonly #opened: Backend[] = []
  readonly #startedAt = realRuntime.monotonicMs()
  #plannedMs = 0

  constructor(coordinator: BackendFixture, backend: Backend, ttlMs: number) {
    this.#coordinator = coordinator
    this.backend = backend
    this.ttlMs = ttlMs
    this.#opened.push(this.backend)
  }

  async another(): Promise<Backend> {
    const backend = await this.#coordinator.createBackend()
    this.#opened.push(backend)
    return backend
  }

  /** An entry that nobody has seen: exclusive and willing to wait, unless the test says something else. */
  entry(wanted: Partial<LockRequest> = {}): LockRequest {
    // A waiter is kept no longer than a holder would be.
    const ttlMs = Math.max(this.ttlMs, wanted.waiterTtlMs ?? 0)
    const whole = {
      weight: MAX_CAPACITY,
      capacity: MAX_CAPACITY,
      ttlMs,
      waiterTtlMs: this.ttlMs,
      blocking: true,
    }
    return { name: this.name, ownerToken: realRuntime.token(), ...whole, ...wanted }
  }

  /** Carry out one command. */
  carryOut<C extends Command>(command: C, on: Backend = this.backend): Promise<CommandResult<C>> {
    return this.answer(on.execute([command])[0]!)
  }

  /** Carry out several commands in one list. */
  carryOutAll<C extends Command>(commands: readonly C[]): Promise<readonly CommandResult<C>[]> {
    return this.answer(Promise.all(this.backend.execute(commands)))
  }

  async ask({ on, ...wanted }: Wanted = {}): Promise<{
    entry: LockRequest
    standing: AcquireResult
  }> {
    const entry = this.entry(wanted)
    return { entry, standing: await this.carryOut({ op: 'acquire', request: entry }, on) }
  }

  /** Join. The entry must hold at once. */
  async held(wanted: Wanted = {}): Promise<Ticket> {
    const { entry, standing } = await this.ask(wanted)
    return { ...entry, fencingToken: isHeld(standing).fencingToken }
  }

  /** Join. The entry must have to wait. */
  async waiting(wanted: Wanted = {}): Promise<Ticket> {
    const { entry, standing } = await this.ask(wanted)
    return { ...entry, fencingToken: isWaiting(standing).fencingToken }
  }

  /** Join without waiting. The entry must be refused. */
  async refused(wanted: Wanted = {}): Promise<RejectedResult> {
    const { standing } = await this.ask({ blocking: false, ...wanted })
    assert.equal(standing.status, 'rejected', 'a try that must be refused')
    return standing
  }

  renew(entry: LockRequest, ttlMs: number = entry.ttlMs): Promise<RenewResult> {
    return this.carryOut({ op: 'renew', ref: claimOf(entry), ttlMs })
  }

  leave(entry: LockRequest, retainMs = 0, tombstone = false): Promise<boolean> {
    return this.carryOut({ op: 'release', ref: claimOf(entry), retainMs, tombstone })
  }

  evict(
    { name, fencingToken }: Pick<Ticket, 'name' | 'fencingToken'>,
    on?: Backend,
  ): Promise<boolean> {
    return this.carryOut({ op: 'forceRelease', name, fencingToken }, on)
  }

  /** Renew the entry. The answer must have this state, and the ticket that the entry drew. */
  async stands(entry: Ticket, state: RenewResult['status']): Promise<void> {
    const renewal = await this.renew(entry)
    assert.equal(renewal.status, state, `an entry that must be ${state}`)
    if (renewal.status !== 'not-found')
      assert.equal(renewal.fencingToken, entry.fencingToken, 'an entry keeps its ticket')
  }

  /** The queue as people see it. */
  view(name: string = this.name): Promise<QueueSnapshot | null> {
    return this.carryOut({ op: 'inspect', name })
  }

  views(...prefixes: readonly string[]): Promise<QueueSnapshot[]> {
    return this.answer(
      (async () => {
        const views: QueueSnapshot[] = []
        for await (const page of this.backend.list(prefixes, 1)) views.push(...page)
        return views
      })(),
    )
  }

  /** Let that many ttls pass. */
  advance(ttls: number): Promise<void> {
    this.#plannedMs += ttls * this.ttlMs
    return this.#coordinator.advance(ttls * this.ttlMs)
  }

  /** How much longer the test has taken than it meant to wait, in milliseconds. On simulated time this is below 0. */
  get lateMs(): number {
    return realRuntime.monotonicMs() - this.#startedAt - this.#plannedMs
  }

  answer<T>(work: Promise<T>): Promise<T> {
    return this.#coordinator.runUntilSettled?.(work) ?? work
  }

  /** Note the hints that come from now on. */
  hints(backend: Backend = this.backend): Noted {
    const noted: Noted = { hints: [], stop: () => {} }
    noted.stop = backend.subscribe((hint) => void noted.hints.push(hint))
    return noted
  }

  /** Carry out `act`. Then these waiters must hear that they hold. */
  async wakes(
    waiters: readonly Ticket[],
    act: () => Promise<unknown>,
    on?: Backend,
  ): Promise<void> {
    const { hints } = this.hints(on)
    // When somebody has to wait, the backend may begin to send hints, and first it tells everybody to ask.
    await this.advance(0.2)
    hints.length = 0
    await act()
    const hears = (waiter: Ticket): boolean => hints.some((hint) => isAbout(waiter, hint))
    await this.eventually('the waiters must hear it', () => waiters.every(hears))
    for (const each of waiters) await this.stands(each, 'held')
  }

  /** Wait for a hint; it must come within a ttl. */
  async eventually(what: string, check: () => boolean): Promise<void> {
    for (let step = 0; step < 100; step += 1) {
      if (check()) return
      await this.advance(0.01)
    }
    assert.ok(check(), what)
  }

  async end(): Promise<void> {
    for (const each of this.#opened.toReversed()) await this.answer(each.close())
    await this.#coordinator.teardown?.()
  }
}

export interface Noted {
  readonly hints: BackendEvent[]
  stop: () => void
}

/** A hint that concerns the owner of this entry. */
function isAbout({ name, fencingToken }: Ticket, hint: BackendEvent): boolean {
  return (
    hint.type === 'resync' ||
    (hint.type === 'request-changed' && hint.name === name && hint.fencingToken === fencingToken)
  )
}

export function claimOf({ name, ownerToken }: LockRequest): RequestRef {
  return { name, ownerToken }
}

export function isHeld(standing: AcquireResult): HeldResult {
  assert.equal(standing.status, 'held', 'an entry that must hold')
  return standing
}

export function isWaiting(standing: AcquireResult): WaitingResult {
  assert.equal(standing.status, 'waiting', 'an entry that must wait')
  return standing
}

/** Check that a duration is between two others. */
export function within(ms: number, above: number, most: number, what: string): void {
  assert.ok(
    ms > above && ms <= most,
    `${what} is ${ms} ms; it must be above ${above} and at most ${most}`,
  )
}
