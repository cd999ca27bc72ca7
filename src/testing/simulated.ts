/**
 * Simulated time and random numbers for tests. A world has a clock that moves only when the test moves it, and processes.
 *
 * Each process has a `Runtime` of its own, which follows the clock of the world. Its clocks may run fast or slow, its wall clock may be
 * set, and its machine may sleep. The process may be stopped and continued, or die. Random numbers come from a seed, so a run can be
 * repeated.
 */
import { AsyncResource } from 'node:async_hooks'
import type { Identity, Runtime, Timer } from '../runtime/runtime.ts'

/** One simulated process. Durations are in the world's milliseconds, unless they go through the `Runtime`. */
export interface SimulatedRuntime extends Runtime {
  /** Set the wall clock: forward, or back if negative. */
  shiftWallClock(ms: number): void
  /** The machine sleeps: its monotonic clock stands still and its timers with it; its wall clock goes on. */
  suspend(ms: number): void
  /** Stop the process, as SIGSTOP does: the clocks go on, the timers are held. */
  pause(): void
  /** Continue the process. Timers that were due meanwhile fire late, at the next `advance`. */
  resume(): void
  /** End the process: none of its timers fires from now on. Promises that wait for no timer still go on. */
  kill(): void
}

/**
 * A world with its own clock. It works for code that uses only promises and the timers of its runtime.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast'
 * import { memory, simulatedTime } from 'holdfast/testing'
 *
 * const time = simulatedTime()
 * const locks = connect(memory({ clocks: time.runtime() }), { runtime: time.runtime() })
 * const lease = await locks.acquire('demo', { ttl: '30s' })
 * await time.advance(60_000)
 * lease.assertHeld() // renewed six times meanwhile, in no time at all
 * ```
 */
export function simulatedTime(): SimulatedTime {
  return new SimulatedTime()
}

/** The world counts in steps of this many milliseconds: a binary fraction, so that sums of them are exact. */
const STEP_MS = 2 ** -10
/** 1 January 2026. */
const START_WALL_MS = 1_767_225_600_000
const HOUR_MS = 3_600_000

/** @see simulatedTime */
export class SimulatedTime {
  /** Run everything that can run at this instant. */
  readonly flush: () => Promise<void>
  /** Milliseconds of the world since the start. */
  now = 0
  readonly #seed: number
  readonly #processes: SimulatedProcess[] = []

  /**
   * @param seed the same one gives the same tokens and random numbers
   * @param settle for code that does real I/O: resolves when nothing is left to run at this instant
   */
  constructor(seed = 1, settle: () => Promise<void> = drained) {
    this.#seed = seed
    this.flush = settle
  }

  /**
   * A new process.
   *
   * @param options `host` is the name that an inspection shows, `'host-1'`, `'host-2'`, … by default. `drift` is how much faster than the
   *   world its clocks run: `0.01` gains 10 ms a second, `-0.01` loses them
   */
  runtime(options: { readonly host?: string; readonly drift?: number } = {}): SimulatedRuntime {
    const number = this.#processes.length + 1
    const { host = `host-${number}`, drift = 0 } = options
    const process = new SimulatedProcess(this, number, generator(this.#seed, number), host, drift)
    this.#processes.push(process)
    return process
  }

  /** Let `ms` pass. Timers fire in their order. Everything that a timer sets off runs before the next one. */
  async advance(ms: number): Promise<void> {
    const until = this.now + ms
    await this.flush()
    while (this.#fireNext(until)) await this.flush()
    this.now = Math.max(this.now, until)
  }

  /** Go to the next timer and fire it. `false`: there is none. */
  async step(): Promise<boolean> {
    await this.flush()
    const fired = this.#fireNext(Infinity)
    await this.flush()
    return fired
  }

  /** Let time pass until `work` settles, and settle like it. Rejects after `withinMs`, or when no timer is left. */
  async runUntilSettled<T>(work: Promise<T>, withinMs: number = HOUR_MS): Promise<T> {
    const until = this.now + withinMs
    let settled = false
    void Promise.allSettled([work]).then(() => (settled = true))
    await this.flush()
    while (!settled) {
      if (!this.#fireNext(until))
        throw new Error(`after ${withinMs} simulated ms it has not settled`)
      await this.flush()
    }
    return work
  }

  /** Let `ms` pass while nothing runs, as in a blocked event loop. Timers that were due fire late, at the next `advance`. */
  block(ms: number): void {
    this.now += ms
  }

  #fireNext(until: number): boolean {
    let first: SimulatedProcess | undefined
    let firstAt = Infinity
    for (const process of this.#processes) {
      const at = process.nextAt()
      if (at < firstAt) [first, firstAt] = [process, at]
    }
    if (!first || firstAt > until) return false
    this.now = Math.max(this.now, firstAt)
    first.fireNext()
    return true
  }
}

interface Alarm {
  /** A reading of the process's monotonic clock. */
  readonly at: number
  readonly fire: () => void
}

class SimulatedProcess implements SimulatedRuntime {
  readonly identity: Identity
  readonly random: () => number

  readonly #world: SimulatedTime
  readonly #rate: number
  readonly #alarms = new Set<Alarm>()
  #tokensDrawn = 0
  #paused = false
  #dead = false
  /** The monotonic clock showed `#monotonicMs` when the world's showed `#at`; it has run at its rate from then on. */
  #at: number
  #monotonicMs: number
  /** How far the wall clock is ahead of the monotonic one. */
  #wallLeadMs: number

  constructor(
    world: SimulatedTime,
    number: number,
    random: () => number,
    host: string,
    drift: number,
  ) {
    this.#world = world
    this.#rate = 1 + drift
    this.#at = world.now
    // The monotonic clock of each process starts at another number. So a test notices if one process uses a time of another.
    this.#monotonicMs = 10_000 * number
    this.#wallLeadMs = START_WALL_MS + world.now - this.#monotonicMs
    this.random = random
    this.identity = { host, pid: 1000 + number, user: 'simulated' }
  }

  monotonicMs(): number {
    return this.#monotonicAt(this.#world.now)
  }

  wallMs(): number {
    // `#at` lies in the future while the machine sleeps.
    const asleepMs = Math.max(0, this.#sleepLeftMs())
    return Math.floor(this.monotonicMs() + this.#wallLeadMs - asleepMs * this.#rate)
  }

  after(ms: number, fire: () => void): Timer {
    // Like a real timer it fires in the context in which it was set, and never at once: time goes on, if only a little.
    const at = this.monotonicMs() + Math.max(ms, STEP_MS * this.#rate)
    // Not `AsyncLocalStorage.bind`: it takes 9 µs, a hundred times as long, and there are many timers.
    const context = new AsyncResource('holdfast.timer')
    const alarm = { at, fire: () => context.runInAsyncScope(fire) }
    if (!this.#dead) this.#alarms.add(alarm)
    return { cancel: () => void this.#alarms.delete(alarm) }
  }

  stayAlive(): () => void {
    return () => {}
  }

  token(): string {
    this.#tokensDrawn += 1
    const bytes = Buffer.alloc(16)
    for (let index = 0; index < 12; index += 4)
      bytes.writeUInt32LE(Math.floor(this.random() * 2 ** 32), index)
    // The counter makes each token of a process unique.
    bytes.writeUInt32LE(this.#tokensDrawn, 12)
    return bytes.toString('base64url')
  }

  shiftWallClock(ms: number): void {
    this.#wallLeadMs += ms
  }

  suspend(ms: number): void {
    const from = Math.max(this.#at, this.#world.now)
    this.#monotonicMs = this.#monotonicAt(from)
    this.#at = from + ms
    this.#wallLeadMs += ms * this.#rate
  }

  pause(): void {
    this.#paused = true
  }

  resume(): void {
    this.#paused = false
  }

  kill(): void {
    this.#dead = true
    this.#alarms.clear()
  }

  /** When, by the world's clock, the next timer fires. */
  nextAt(): number {
    if (this.#paused) return Infinity
    const next = this.#next()
    if (!next) return Infinity
    const due = this.#at + (next.at - this.#monotonicMs) / this.#rate
    // Rounded up, and once more if that was not enough: a timer never fires before its time.
    const at = Math.max(this.#at, Math.ceil(due / STEP_MS) * STEP_MS)
    return this.#monotonicAt(at) < next.at ? at + STEP_MS : at
  }

  fireNext(): void {
    const next = this.#next()!
    this.#alarms.delete(next)
    next.fire()
  }

  /** Alarms of one instant fire in the order in which they were set. */
  #next(): Alarm | undefined {
    let next: Alarm | undefined
    for (const alarm of this.#alarms) if (!next || alarm.at < next.at) next = alarm
    return next
  }

  #monotonicAt(worldMs: number): number {
    return this.#monotonicMs + Math.max(0, worldMs - this.#at) * this.#rate
  }

  #sleepLeftMs(): number {
    return this.#at - this.#world.now
  }
}

/** When a microtask calls `nextTick`, all microtasks have run before the callback does. */
async function drained(): Promise<void> {
  await Promise.resolve()
  await new Promise<void>((resolve) => process.nextTick(resolve))
}

/** sfc32 by Chris Doty-Humphrey: small, fast, and good enough for tests. With another `stream`, the same seed gives other numbers. */
function generator(seed: number, stream: number): () => number {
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
