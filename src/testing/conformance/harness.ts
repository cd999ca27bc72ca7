/** The harness of the conformance tests: a fixture, a unique lock name and command helpers. */

import assert from 'node:assert/strict'
import {
  type AcquireResult,
  type Backend,
  type BackendEvent,
  CLAIM_LEASE_FACTOR,
  type Command,
  type CommandResult,
  type HeldResult,
  type LockRequest,
  MAX_CAPACITY,
  type QueueSnapshot,
  type RejectedResult,
  type RenewResult,
  type RequestRef,
  type WaitingResult,
} from '../../contract.ts'
import { resolvePolicy } from '../../core/request/policy.ts'
import { getErrorCode } from '../../errors/error-info.ts'
import { realRuntime } from '../../runtime/runtime.ts'

/** Connects the conformance suite to the backend under test and to its server's clock. */
export interface BackendFixture {
  /** Creates a backend, as a separate process would. All backends must share one server. */
  readonly createBackend: () => Backend | Promise<Backend>
  /** Lets `ms` milliseconds pass on the server, by sleeping or by advancing a simulated clock. */
  readonly advance: (ms: number) => Promise<void>
  /**
   * Awaits a reply that arrives only while a simulated clock advances.
   *
   * @defaultValue Awaits `work` directly.
   */
  readonly runUntilSettled?: (<T>(work: Promise<T>) => Promise<T>) | undefined
  /**
   * Called after each test, once its backends are closed.
   *
   * @defaultValue Does nothing.
   */
  readonly teardown?: (() => Promise<void>) | undefined
}

/** Conformance tests, keyed by title. */
export type TestCases = Readonly<Record<string, (harness: Harness) => Promise<void>>>

/** A request that the server accepted, with its fencing token. */
export interface AcceptedRequest extends LockRequest {
  readonly fencingToken: number
}

/** Overrides for a request. `on` selects the backend that sends it. */
export type RequestOverrides = Partial<LockRequest> & { readonly on?: Backend }

export const READ_LOCK_OVERRIDES: Pick<LockRequest, 'weight' | 'capacity'> = {
  weight: 1,
  capacity: MAX_CAPACITY,
}

/** After 3 s, the fallback poll of a store would hide a broken `watch`, however long the TTL is. */
const MAX_EVENT_TIMEOUT_MS = 2000
/** The number of backend instances that race for one request. */
const RACER_COUNT = 3

export class Harness {
  /** The result of the test, unless it throws. */
  outcome: 'passed' | 'skipped' = 'passed'
  /** Called whenever the test starts to wait for time to pass. */
  onWait = (): void => {}
  /** Whether a failed command has kept the test from checking the other replies of its batch. */
  hasUncheckedReplies = false
  readonly backend: Backend
  readonly ttlMs: number
  /** See `BackendPolicy.maxClockSkewMs`. */
  readonly skewMs: number
  /**
   * How late a request may expire. The backend adds the skew to a TTL or a claim timeout, and the
   * clock that ends the lease may be behind by as much again.
   */
  readonly maxExpiryDelayMs: number
  /** The TTL of a request that must outlast the expiry of others, and the wait for an event. */
  readonly longTtlMs: number
  /** The test's unique lock name, and the prefix of any other name that the test uses. */
  readonly lockName: string = `suite:${realRuntime.token()}`

  readonly #fixture: BackendFixture
  readonly #backends: Backend[] = []
  readonly #minPollIntervalMs: number
  readonly #eventTimeoutMs: number
  readonly #startedAt = realRuntime.monotonicMs()
  #totalAdvancedMs = 0

  constructor(fixture: BackendFixture, backend: Backend, ttlMs: number) {
    this.#fixture = fixture
    this.backend = backend
    this.ttlMs = ttlMs
    const policy = resolvePolicy(backend.policy)
    this.skewMs = policy.maxClockSkewMs
    this.#minPollIntervalMs = policy.minPollIntervalMs
    this.#eventTimeoutMs = Math.min(ttlMs, MAX_EVENT_TIMEOUT_MS)
    this.maxExpiryDelayMs = (CLAIM_LEASE_FACTOR + 1) * this.skewMs
    this.longTtlMs = 10 * ttlMs + this.maxExpiryDelayMs + this.#minPollIntervalMs
    this.#backends.push(this.backend)
  }

  async createBackend(): Promise<Backend> {
    const backend = await this.#fixture.createBackend()
    this.#backends.push(backend)
    return backend
  }

  /** Creates backends that are already connected, so that their commands really overlap. */
  async createRacers(count: number = RACER_COUNT): Promise<Backend[]> {
    const racers: Backend[] = []
    while (racers.length < count) {
      const racer = await this.createBackend()
      await this.execute({ op: 'inspect', name: this.lockName }, racer)
      racers.push(racer)
    }
    return racers
  }

  /** Creates a request with a new owner token. It is exclusive and blocking by default. */
  createRequest(overrides: Partial<LockRequest> = {}): LockRequest {
    // Raise `ttlMs` if the test overrides `waiterTtlMs`, because the backend contract requires
    // `waiterTtlMs <= ttlMs`.
    const ttlMs = Math.max(this.ttlMs, overrides.waiterTtlMs ?? 0)
    const defaults = {
      weight: MAX_CAPACITY,
      capacity: MAX_CAPACITY,
      ttlMs,
      waiterTtlMs: this.ttlMs,
      blocking: true,
    }
    return { name: this.lockName, ownerToken: realRuntime.token(), ...defaults, ...overrides }
  }

  execute<C extends Command>(command: C, on: Backend = this.backend): Promise<CommandResult<C>> {
    return this.runUntilSettled(on.execute([command])[0]!)
  }

  /** Executes `commands` as one batch. */
  async executeBatch<C extends Command>(commands: readonly C[]): Promise<CommandResult<C>[]> {
    const replying = this.awaitAll(this.backend.execute(commands), (replies) => {
      this.hasUncheckedReplies = replies.length > 0
    })
    const results = await this.runUntilSettled(replying)
    this.hasUncheckedReplies = false
    return results
  }

  /**
   * Like `Promise.all`, but first passes the replies to `check`, even if some calls have failed.
   * Otherwise, one timeout would restart the test and hide a double grant among the other replies.
   */
  async awaitAll<T>(calls: readonly Promise<T>[], check: (replies: T[]) => void): Promise<T[]> {
    const replies: T[] = []
    const collecting = calls.map((call) => call.then((reply) => replies.push(reply)))
    await Promise.allSettled(collecting)
    check(replies)
    return Promise.all(calls)
  }

  async acquire({ on, ...overrides }: RequestOverrides = {}): Promise<{
    request: LockRequest
    result: AcquireResult
  }> {
    const request = this.createRequest(overrides)
    return { request, result: await this.execute({ op: 'acquire', request }, on) }
  }

  /** Acquires, and asserts that the request is granted immediately. */
  async acquireExpectingHeld(overrides: RequestOverrides = {}): Promise<AcceptedRequest> {
    const { request, result } = await this.acquire(overrides)
    return { ...request, fencingToken: assertHeld(result).fencingToken }
  }

  /** Acquires, and asserts that the request is queued. */
  async acquireExpectingWaiting(overrides: RequestOverrides = {}): Promise<AcceptedRequest> {
    const { request, result } = await this.acquire(overrides)
    return { ...request, fencingToken: assertWaiting(result).fencingToken }
  }

  /** Acquires without blocking, and asserts that the request is rejected. */
  async acquireExpectingRejected(overrides: RequestOverrides = {}): Promise<RejectedResult> {
    const { result } = await this.acquire({ blocking: false, ...overrides })
    assert.equal(result.status, 'rejected', 'the request must be rejected')
    return result
  }

  renew(request: LockRequest, ttlMs: number = request.ttlMs, on?: Backend): Promise<RenewResult> {
    return this.execute({ op: 'renew', ref: toRequestRef(request), ttlMs }, on)
  }

  release(request: LockRequest, retainMs = 0, tombstone = false): Promise<boolean> {
    return this.execute({ op: 'release', ref: toRequestRef(request), retainMs, tombstone })
  }

  forceRelease(
    { name, fencingToken }: Pick<AcceptedRequest, 'name' | 'fencingToken'>,
    on?: Backend,
  ): Promise<boolean> {
    return this.execute({ op: 'forceRelease', name, fencingToken }, on)
  }

  /** Renews the request, and asserts its status and that its fencing token is unchanged. */
  async renewExpectingStatus(
    request: AcceptedRequest,
    status: RenewResult['status'],
    on?: Backend,
  ): Promise<void> {
    const renewal = await this.renew(request, request.ttlMs, on)
    assert.equal(renewal.status, status, `the request must be ${status}`)
    if (renewal.status !== 'not-found')
      assert.equal(
        renewal.fencingToken,
        request.fencingToken,
        'the fencing token of a request must not change',
      )
  }

  inspect(name: string = this.lockName): Promise<QueueSnapshot | null> {
    return this.execute({ op: 'inspect', name })
  }

  list(...prefixes: readonly string[]): Promise<QueueSnapshot[]> {
    return this.runUntilSettled(
      (async () => {
        const snapshots: QueueSnapshot[] = []
        for await (const page of this.backend.list(prefixes, 1)) snapshots.push(...page)
        return snapshots
      })(),
    )
  }

  /** Marks the test as one that does not apply to this backend. */
  skip(): void {
    this.outcome = 'skipped'
  }

  /** Whether the backend supports `list`. */
  canList(): Promise<boolean> {
    return this.list(this.lockName).then(
      () => true,
      // The test's own listing reports any other error.
      (error: unknown) => getErrorCode(error) !== 'INVALID_CONFIG',
    )
  }

  /** Advances the server's time by a multiple of `ttlMs`, and by `extraMs`. */
  advanceByTtls(ttls: number, extraMs = 0): Promise<void> {
    const ms = ttls * this.ttlMs + extraMs
    this.#totalAdvancedMs += ms
    this.onWait()
    return this.#fixture.advance(ms)
  }

  /** Advances the server's time until a lease of less than `ttls` has expired on all its clocks. */
  advancePastExpiry(ttls: number): Promise<void> {
    return this.advanceByTtls(ttls, this.maxExpiryDelayMs)
  }

  /**
   * The test's real duration minus the time that it waited on purpose. A high value indicates an
   * overloaded machine. Negative under simulated time.
   */
  get lagMs(): number {
    return realRuntime.monotonicMs() - this.#startedAt - this.#totalAdvancedMs
  }

  /** Awaits `work`, advancing simulated time if the fixture requires it. */
  runUntilSettled<T>(work: Promise<T>): Promise<T> {
    return this.#fixture.runUntilSettled?.(work) ?? work
  }

  /** Records the backend's events from now on. */
  recordEvents(backend: Backend = this.backend): EventRecorder {
    const recorder: EventRecorder = { events: [], stop: () => {} }
    recorder.stop = backend.subscribe((event) => void recorder.events.push(event))
    return recorder
  }

  /** Runs `act`, and asserts that each of `waiters` is then notified and granted. */
  async expectNotifiedAndGranted(
    waiters: readonly AcceptedRequest[],
    act: () => Promise<unknown>,
    on?: Backend,
  ): Promise<void> {
    const { events } = this.recordEvents(on)
    // A backend may subscribe to events only when it has a waiter, and then emits `resync`. Wait
    // for that event and discard it, or it would be mistaken for the notification of a grant.
    await this.waitForSubscription()
    events.length = 0
    await act()
    const isNotified = (waiter: AcceptedRequest): boolean =>
      events.some((event) => isEventForRequest(waiter, event))
    await this.eventually('each waiter must be notified of its grant', () =>
      waiters.every(isNotified),
    )
    for (const each of waiters) await this.renewExpectingStatus(each, 'held', on)
  }

  /** Gives a backend time to subscribe to events, which it does in the background. */
  waitForSubscription(): Promise<void> {
    return this.advanceByTtls(0, this.#eventTimeoutMs / 5)
  }

  /** Polls `check`, and fails with `message` if it is still false when an event is overdue. */
  async eventually(message: string, check: () => boolean): Promise<void> {
    for (let step = 0; step < 100; step += 1) {
      if (check()) return
      await this.advanceByTtls(0, (this.#eventTimeoutMs + this.#minPollIntervalMs) / 100)
    }
    assert.ok(check(), message)
  }

  /** Closes a backend without releasing its requests, which is how the server sees a crash. */
  async closeBackend(backend: Backend): Promise<void> {
    this.#backends.splice(this.#backends.indexOf(backend), 1)
    await this.runUntilSettled(backend.close())
  }

  async teardown(): Promise<void> {
    for (const each of this.#backends.toReversed()) await this.runUntilSettled(each.close())
    await this.#fixture.teardown?.()
  }
}

export interface EventRecorder {
  readonly events: BackendEvent[]
  stop: () => void
}

/** Whether `event` would make the request's owner check its status. */
function isEventForRequest({ name, fencingToken }: AcceptedRequest, event: BackendEvent): boolean {
  return (
    event.type === 'resync' ||
    (event.type === 'request-changed' && event.name === name && event.fencingToken === fencingToken)
  )
}

export function toRequestRef({ name, ownerToken }: LockRequest): RequestRef {
  return { name, ownerToken }
}

export function assertHeld(result: AcquireResult): HeldResult {
  assert.equal(result.status, 'held', 'the request must be granted')
  return result
}

export function assertWaiting(result: AcquireResult): WaitingResult {
  assert.equal(result.status, 'waiting', 'the request must be queued')
  return result
}

/** Asserts that `aboveMs < ms <= maxMs`. */
export function assertDurationInRange(
  ms: number,
  aboveMs: number,
  maxMs: number,
  message: string,
): void {
  assert.ok(
    ms > aboveMs && ms <= maxMs,
    `${message} is ${ms} ms; it must be above ${aboveMs} and at most ${maxMs}`,
  )
}
