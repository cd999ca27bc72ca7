/**
 * Deterministic simulation of time and randomness. The simulation's clock advances only when the
 * test advances it.
 *
 * Each simulated process has its own `Runtime`, which can model clock drift, wall-clock jumps,
 * system suspend, pauses and crashes. Random numbers are seeded, so runs are reproducible.
 */

import { AsyncResource } from 'node:async_hooks'
import type { Identity, Runtime, Timer } from '../runtime/runtime.ts'
import { HOUR_MS } from '../util/time-units.ts'

/**
 * The clocks and timers of one simulated process, with methods that inject faults. Pass it to
 * `connect()` as `runtime`.
 */
export interface SimulatedRuntime extends Runtime {
  /** Moves the wall clock forward by `ms` milliseconds, or back if `ms` is negative. */
  shiftWallClock(ms: number): void
  /**
   * Suspends the machine for `ms` milliseconds of simulation time. Its monotonic clock and its
   * timers stop, while its wall clock keeps running.
   */
  suspend(ms: number): void
  /** Pauses the process, like SIGSTOP: its clocks keep running, but its timers do not fire. */
  pause(): void
  /** Resumes a paused process. Overdue timers fire at the next {@link SimulatedTime.advance}. */
  resume(): void
  /**
   * Simulates a crash: no timer of the process fires again. Promises that do not depend on a timer
   * still settle.
   */
  kill(): void
}

/** Options for {@link SimulatedTime.runtime}. */
export interface SimulatedRuntimeOptions {
  /**
   * The host name that `inspect()` reports for the process.
   *
   * @defaultValue `'host-1'`, `'host-2'` and so on, in order of creation
   */
  readonly host?: string | undefined
  /**
   * Clock drift relative to simulation time: `0.01` gains 10 ms per second, `-0.01` loses 10 ms.
   *
   * @defaultValue `0`
   */
  readonly drift?: number | undefined
}
/**
 * Creates a simulated clock, so that tests of renewal, expiry and pauses run instantly and
 * deterministically. Works for code that uses only promises and its runtime's timers, not real I/O.
 *
 * @returns A simulation at time 0, with no processes.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast'
 * import { memoryBackend, simulatedTime } from 'holdfast/testing'
 *
 * const time = simulatedTime()
 * const locks = connect(memoryBackend({ clocks: time.runtime() }), { runtime: time.runtime() })
 * const lease = await locks.acquire('demo', { ttl: '30s' })
 * await time.advance(60_000)
 * lease.assertHeld() // Still held: the lease was renewed in simulated time.
 * ```
 */
export function simulatedTime(): SimulatedTime {
  return new SimulatedTime()
}

/** The resolution of simulation time. A power of two, so that floating-point sums are exact. */
const TIME_RESOLUTION_MS = 2 ** -10
/** The wall-clock time at which every simulation starts: 1 January 2026, 00:00 UTC. */
const START_WALL_MS = 1_767_225_600_000

/** A simulated clock and the processes that run on it. Create one with {@link simulatedTime}. */
export class SimulatedTime {
  /** Runs all pending promise callbacks without advancing time. */
  readonly flush: () => Promise<void>
  /** Simulation time: milliseconds since the simulation started. */
  now = 0
  readonly #seed: number
  #processes: SimulatedProcess[] = []
  #processCount = 0

  /**
   * @param seed - Determines all owner tokens and random numbers.
   * @param flush - Resolves when no work is pending. Override it for code that does real I/O.
   */
  constructor(seed = 1, flush: () => Promise<void> = drainMicrotasks) {
    this.#seed = seed
    this.flush = flush
  }

  /**
   * Creates a simulated process.
   *
   * @param options - Its host name and clock drift. See {@link SimulatedRuntimeOptions}.
   * @returns Its runtime, for the `runtime` option of `connect()` or the `clocks` option of
   *   `memoryBackend()`.
   */
  runtime(options: SimulatedRuntimeOptions = {}): SimulatedRuntime {
    const number = (this.#processCount += 1)
    const { host = `host-${number}`, drift = 0 } = options
    const process = new SimulatedProcess(
      this,
      number,
      createRandom(this.#seed, number),
      host,
      drift,
    )
    // Each timer scans the processes, and a long simulation kills hundreds.
    this.#processes = [...this.#processes.filter(({ isDead }) => !isDead), process]
    return process
  }

  /**
   * Advances time, firing due timers in order. The promise callbacks that one timer triggers run
   * before the next timer fires.
   *
   * @param ms - Milliseconds of simulation time.
   */
  async advance(ms: number): Promise<void> {
    const until = this.now + ms
    await this.flush()
    while (this.#fireNextTimer(until)) await this.flush()
    this.now = Math.max(this.now, until)
  }

  /**
   * Advances to the next timer and fires it.
   *
   * @returns `false` if no timer was pending.
   */
  async step(): Promise<boolean> {
    await this.flush()
    const fired = this.#fireNextTimer(Infinity)
    await this.flush()
    return fired
  }

  /**
   * Advances time until `work` settles.
   *
   * @param work - A promise that depends on simulated timers.
   * @param withinMs - The limit in milliseconds of simulation time. Defaults to one hour.
   * @returns The value of `work`.
   * @throws The rejection of `work`, or an `Error` if the limit is reached or no timer is pending.
   */
  async runUntilSettled<T>(work: Promise<T>, withinMs: number = HOUR_MS): Promise<T> {
    const until = this.now + withinMs
    let settled = false
    void Promise.allSettled([work]).then(() => (settled = true))
    await this.flush()
    while (!settled) {
      if (!this.#fireNextTimer(until))
        throw new Error(`the promise has not settled after ${withinMs} simulated ms`)
      await this.flush()
    }
    return work
  }

  /**
   * Advances time without running anything, like a stalled event loop. Overdue timers fire at the
   * next {@link SimulatedTime.advance}.
   *
   * @param ms - Milliseconds of simulation time.
   */
  block(ms: number): void {
    this.now += ms
  }

  #fireNextTimer(until: number): boolean {
    let first: SimulatedProcess | undefined
    let firstAt = Infinity
    for (const process of this.#processes) {
      const at = process.getNextTimerDueAt()
      if (at < firstAt) [first, firstAt] = [process, at]
    }
    if (!first || firstAt > until) return false
    this.now = Math.max(this.now, firstAt)
    first.fireNextTimer()
    return true
  }
}

interface PendingTimer {
  /** When the timer is due, on the process's monotonic clock. */
  readonly dueAt: number
  readonly fire: () => void
}

class SimulatedProcess implements SimulatedRuntime {
  readonly identity: Identity
  readonly random: () => number

  readonly #simulation: SimulatedTime
  readonly #clockRate: number
  readonly #timers = new Set<PendingTimer>()
  #tokenCount = 0
  #isPaused = false
  #isDead = false
  /** The simulation time at which the monotonic clock read `#baselineMonotonicMs`. */
  #baselineSimulationMs: number
  #baselineMonotonicMs: number
  /** The wall clock minus the monotonic clock. */
  #wallOffsetMs: number

  constructor(
    simulation: SimulatedTime,
    number: number,
    random: () => number,
    host: string,
    drift: number,
  ) {
    this.#simulation = simulation
    this.#clockRate = 1 + drift
    this.#baselineSimulationMs = simulation.now
    // Each monotonic clock has a different origin, which exposes code that compares readings from
    // different processes.
    this.#baselineMonotonicMs = 10_000 * number
    this.#wallOffsetMs = START_WALL_MS + simulation.now - this.#baselineMonotonicMs
    this.random = random
    this.identity = { host, pid: 1000 + number, user: 'simulated' }
  }

  monotonicMs(): number {
    return this.#toMonotonicMs(this.#simulation.now)
  }

  wallMs(): number {
    // `suspend()` adds its whole duration to the wall clock offset up front. Subtract the part that
    // has not elapsed yet, so that the wall clock advances steadily during the suspend.
    const suspendedMs = Math.max(0, this.#remainingSuspendMs())
    return Math.floor(this.monotonicMs() + this.#wallOffsetMs - suspendedMs * this.#clockRate)
  }

  after(ms: number, fire: () => void): Timer {
    // Like a real timer, this fires in the async context that set it, and after a nonzero delay.
    const at = this.monotonicMs() + Math.max(ms, TIME_RESOLUTION_MS * this.#clockRate)
    // Capture the caller's async context with an `AsyncResource`. `AsyncLocalStorage.bind` would
    // take 9 µs per timer, a hundred times as long.
    const context = new AsyncResource('holdfast.timer')
    const timer = { dueAt: at, fire: () => context.runInAsyncScope(fire) }
    if (!this.#isDead) this.#timers.add(timer)
    return { cancel: () => void this.#timers.delete(timer) }
  }

  stayAlive(): () => void {
    return () => {}
  }

  token(): string {
    this.#tokenCount += 1
    const bytes = Buffer.alloc(16)
    for (let index = 0; index < 12; index += 4)
      bytes.writeUInt32LE(Math.floor(this.random() * 2 ** 32), index)
    // The counter makes each token of a process unique.
    bytes.writeUInt32LE(this.#tokenCount, 12)
    return bytes.toString('base64url')
  }

  shiftWallClock(ms: number): void {
    this.#wallOffsetMs += ms
  }

  suspend(ms: number): void {
    const from = Math.max(this.#baselineSimulationMs, this.#simulation.now)
    this.#baselineMonotonicMs = this.#toMonotonicMs(from)
    this.#baselineSimulationMs = from + ms
    this.#wallOffsetMs += ms * this.#clockRate
  }

  pause(): void {
    this.#isPaused = true
  }

  resume(): void {
    this.#isPaused = false
  }

  get isDead(): boolean {
    return this.#isDead
  }

  kill(): void {
    this.#isDead = true
    this.#timers.clear()
  }

  /** The simulation time at which the next timer is due, or `Infinity` if none can fire. */
  getNextTimerDueAt(): number {
    if (this.#isPaused) return Infinity
    const next = this.#earliestTimer()
    if (!next) return Infinity
    const due =
      this.#baselineSimulationMs + (next.dueAt - this.#baselineMonotonicMs) / this.#clockRate
    // Round up, with an extra step for floating-point error, so that a timer never fires early.
    const at = Math.max(
      this.#baselineSimulationMs,
      Math.ceil(due / TIME_RESOLUTION_MS) * TIME_RESOLUTION_MS,
    )
    return this.#toMonotonicMs(at) < next.dueAt ? at + TIME_RESOLUTION_MS : at
  }

  fireNextTimer(): void {
    const next = this.#earliestTimer()!
    this.#timers.delete(next)
    next.fire()
  }

  /** Returns the earliest timer. Ties are broken in creation order. */
  #earliestTimer(): PendingTimer | undefined {
    let next: PendingTimer | undefined
    for (const timer of this.#timers) if (!next || timer.dueAt < next.dueAt) next = timer
    return next
  }

  #toMonotonicMs(simulationMs: number): number {
    return (
      this.#baselineMonotonicMs +
      Math.max(0, simulationMs - this.#baselineSimulationMs) * this.#clockRate
    )
  }

  #remainingSuspendMs(): number {
    return this.#baselineSimulationMs - this.#simulation.now
  }
}

/** Drains the microtask queue: a `nextTick` scheduled from a microtask runs after all of them. */
async function drainMicrotasks(): Promise<void> {
  await Promise.resolve()
  await new Promise<void>((resolve) => process.nextTick(resolve))
}

/**
 * Creates a seeded PRNG (sfc32, by Chris Doty-Humphrey). Each `stream` yields a different sequence
 * for the same seed.
 */
function createRandom(seed: number, stream: number): () => number {
  let a = seed | 0
  let b = Math.floor(seed / 2 ** 32) | 0
  let c = stream | 0
  let d = 1
  const next = (): number => {
    const sum = (a + b + d) | 0
    d = (d + 1) | 0
    a = b ^ (b >>> 9)
    b = (c + (c << 3)) | 0
    c = (c << 21) | (c >>> 11)
    c = (c + sum) | 0
    return (sum >>> 0) / 2 ** 32
  }
  for (let round = 0; round < 15; round += 1) next()
  return next
}
