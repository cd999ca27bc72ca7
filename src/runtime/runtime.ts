/**
 * The only source of clocks, timers and randomness for the core and the backends. A simulation
 * substitutes its own runtime, to run the same code in virtual time.
 */

import { hostname, userInfo } from 'node:os'
import {
  clearTimeout as clearRealTimeout,
  setInterval,
  setTimeout as setRealTimeout,
} from 'node:timers'
import { runInBackground } from './async-context.ts'
import { onBeforeExit } from './before-exit.ts'
import { TokenPool } from './token-pool.ts'

/**
 * The two clocks that holdfast reads. Lease expiry uses both, because the monotonic clock may stop
 * during system suspend and the wall clock can be set.
 */
export interface Clocks {
  /**
   * Reads a clock that never goes backwards. It may stop during system suspend.
   *
   * @returns Fractional milliseconds since an arbitrary origin.
   */
  monotonicMs(): number
  /**
   * Reads the wall clock, which may jump in either direction.
   *
   * @returns Milliseconds since the Unix epoch.
   */
  wallMs(): number
}

/** A pending callback, as returned by {@link Runtime.after}. */
export interface Timer {
  /** Cancels the callback. Has no effect if it has already run or been canceled. */
  cancel(): void
  /**
   * Whether the callback might never run, because the timer belongs to a test's fake clock, or the
   * global timer functions were replaced after it was set.
   */
  mayBeDiscarded?(): boolean
}

/**
 * The clocks, timers, randomness and process identity that holdfast uses.
 *
 * By default, these are the real ones. In tests, pass a simulated runtime as the `runtime` option
 * of `connect` to run leases and timeouts in virtual time.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast'
 * import { memoryBackend, simulatedTime } from 'holdfast/testing'
 *
 * const time = simulatedTime()
 * const locks = connect(memoryBackend({ clocks: time.runtime() }), { runtime: time.runtime() })
 * ```
 */
export interface Runtime extends Clocks {
  /**
   * Schedules a callback, like `setTimeout`.
   *
   * @param ms - The minimum delay in milliseconds.
   * @param callback - Called once, unless the timer is canceled.
   * @param keepsAlive - Whether the pending timer keeps the process alive. Defaults to `false`.
   * @returns A handle that cancels the timer.
   */
  after(ms: number, callback: () => void, keepsAlive?: boolean): Timer
  /**
   * Keeps the process alive, for example while a caller awaits a reply or a deadline.
   *
   * @returns A function that lets the process exit again. Calling it twice has no effect.
   */
  stayAlive(): () => void
  /**
   * Generates an unguessable token, such as the owner token of a lock request.
   *
   * @returns 128 random bits, as 22 characters of base64url.
   */
  token(): string
  /**
   * Generates a random number for jitter, like `Math.random`.
   *
   * @returns A number from 0 (inclusive) to 1 (exclusive).
   */
  random(): number
  /** Identifies this process to operators who inspect a lock. */
  readonly identity: Identity
  /**
   * Registers a listener for when the event loop is empty and the process is about to exit.
   *
   * @param listener - Called each time that the event loop becomes empty.
   * @returns A function that removes the listener.
   */
  onBeforeExit?(listener: () => void): () => void
}

/** Identifies a process. It is stored with each lock request, and shown as the lock's owner. */
export interface Identity {
  /** The host name of the machine or container. */
  readonly host: string
  /** The operating system's process ID. */
  readonly pid: number
  /** The operating system's user name, or the numeric user ID if it has no name. */
  readonly user: string
}

/** Resolves after `ms` milliseconds, and keeps the process alive until then. */
export function sleepFor(runtime: Runtime, ms: number): Promise<void> {
  return new Promise((resolve) => runtime.after(ms, resolve, true))
}

/**
 * Like `runtime.after`, even while a test's fake timers stand still. Only a simulated runtime
 * replaces this timer. It does not keep the process alive.
 */
export function afterDespiteFakeTimers(runtime: Runtime, ms: number, callback: () => void): Timer {
  if (runtime !== realRuntime) return runtime.after(ms, callback)
  const timer = runInBackground(() => realTimers.setTimeout(callback, ms)).unref()
  return { cancel: () => realTimers.clearTimeout(timer) }
}

/** Resolves after `ms` milliseconds. See {@link afterDespiteFakeTimers}. */
export function sleepDespiteFakeTimers(runtime: Runtime, ms: number): Promise<void> {
  return new Promise((resolve) => afterDespiteFakeTimers(runtime, ms, resolve))
}

/** Whether Jest, Vitest or Sinon has replaced a function. They attach a `clock` property to it. */
function isFaked(timeFunction: object): boolean {
  return 'clock' in timeFunction
}

/** The maximum delay of `setTimeout`. A larger one overflows an int32 and fires immediately. */
export const MAX_TIMER_MS: number = 2 ** 31 - 1

const tokenPool = new TokenPool()

/**
 * The real timers. Captured at load time, because a test's fake timer may never fire, and can
 * neither keep the process alive nor let it exit.
 */
const realTimers = { clearTimeout: clearRealTimeout, setInterval, setTimeout: setRealTimeout }
/** The number of active `stayAlive` calls. They share one timer, because creating one is slow. */
let stayAliveCount = 0
let stayAliveTimer: NodeJS.Timeout | undefined

/** The default runtime, backed by the operating system's clocks and Node's timers. */
export const realRuntime: Runtime = {
  // Uses `process.hrtime`, because `performance.now()` would load ten modules, adding 1 ms to the
  // startup of `holdfast run`.
  monotonicMs() {
    const [seconds, nanoseconds] = process.hrtime()
    return seconds * 1e3 + nanoseconds / 1e6
  },
  wallMs: () => Date.now(),
  after(ms, callback, keepsAlive = false) {
    const usedSetTimeout = setTimeout
    const isFake = isFaked(usedSetTimeout)
    // In a test environment such as jsdom, `setTimeout` returns a number, which has no `unref`.
    const timer: Partial<NodeJS.Timeout> = runInBackground(() =>
      setTimeout(callback, Math.min(Math.max(ms, 0), MAX_TIMER_MS)),
    )
    if (!keepsAlive) timer.unref?.()
    const usedClearTimeout = clearTimeout
    return {
      cancel: () => usedClearTimeout(timer as NodeJS.Timeout),
      mayBeDiscarded: () => isFake || setTimeout !== usedSetTimeout,
    }
  },
  stayAlive() {
    stayAliveCount += 1
    if (stayAliveCount === 1)
      (stayAliveTimer ??= runInBackground(() =>
        realTimers.setInterval(() => {}, MAX_TIMER_MS),
      )).ref()
    let isReleased = false
    return () => {
      if (isReleased) return
      isReleased = true
      stayAliveCount -= 1
      if (stayAliveCount === 0) stayAliveTimer!.unref()
    }
  },
  token: () => tokenPool.take(Date.now()),
  random: () => Math.random(),
  onBeforeExit,
  get identity() {
    identity ??= { host: hostname(), pid: process.pid, user: readUserName() }
    return identity
  },
}

/**
 * The real `process.hrtime`. Captured at load time, because fake timers replace it with a function
 * that counts from 0 instead of from boot.
 */
const { hrtime } = process
/** A lower bound for the time between boot and the start of any process. */
const MIN_MACHINE_UPTIME_MS = 10
/**
 * The C library and `clock_gettime` clock ID of the clock behind Node's `process.hrtime`. On macOS,
 * that is `CLOCK_MONOTONIC_RAW`, which keeps running during suspend, and not `CLOCK_MONOTONIC`.
 */
const LIBC_CLOCKS: Partial<Record<NodeJS.Platform, readonly [library: string, clock: number]>> = {
  linux: ['libc.so.6', 1],
  darwin: ['/usr/lib/libSystem.B.dylib', 4],
}

let cachedMachineClockReader: (() => number) | undefined

/**
 * Reads the system-wide monotonic clock, in milliseconds since boot. All processes on the machine
 * see the same value, whether they run on Node.js, Bun or Deno.
 *
 * `/proc/uptime` is no substitute. Its resolution is 10 ms (1 s for `os.uptime()` on Bun and Deno),
 * and unlike Node's clock it keeps running during suspend, so processes would disagree permanently
 * after the first suspend.
 *
 * @throws Error if the JavaScript runtime cannot read this clock.
 */
export function readMachineClockMs(): number {
  cachedMachineClockReader ??= createMachineClockReader()
  return cachedMachineClockReader()
}

function createMachineClockReader(): () => number {
  const readHrtimeMs = (): number => {
    const [seconds, nanoseconds] = hrtime()
    return seconds * 1e3 + nanoseconds / 1e6
  }
  // In Bun and Deno, `process.hrtime` counts from process start instead of from boot, so it is not
  // comparable across processes. Detect that by comparing it with `process.uptime`. Read `hrtime`
  // first, so that a pause between the two calls cannot make it look like time since boot.
  const hrtimeMs = readHrtimeMs()
  const startsWithProcess = hrtimeMs - process.uptime() * 1e3 <= MIN_MACHINE_UPTIME_MS
  // A fake clock that was advanced before this module loaded would make the leases of other
  // processes look expired.
  return startsWithProcess || isFaked(hrtime) ? createLibcClockReader() : readHrtimeMs
}

/**
 * The foreign function interface of Bun and Deno, used to call `clock_gettime`. One signature
 * object serves both, because each runtime ignores the keys that the other one uses.
 */
interface FfiModule {
  dlopen(
    library: string,
    functions: object,
  ): { readonly symbols: { clock_gettime(clock: number, time: object): number } }
}

function createLibcClockReader(): () => number {
  const { Deno: deno } = globalThis as { readonly Deno?: FfiModule }
  const ffi = deno ?? (process.getBuiltinModule('bun:ffi') as FfiModule | undefined)
  const signature = {
    args: ['i32', 'ptr'],
    returns: 'i32',
    parameters: ['i32', 'buffer'],
    result: 'i32',
  }
  try {
    const [library, clock] = LIBC_CLOCKS[process.platform]!
    const { symbols } = ffi!.dlopen(library, { clock_gettime: signature })
    const time = new BigInt64Array(2)
    return () => {
      symbols.clock_gettime(clock, time)
      return Number(time[0]) * 1e3 + Number(time[1]) / 1e6
    }
  } catch (cause) {
    const message =
      'this process cannot read the clock that all processes on the machine share. ' +
      'Bun and Deno need Linux or macOS, and Deno needs --allow-ffi. In tests, load holdfast before installing fake timers'
    throw new Error(message, { cause })
  }
}

let identity: Identity | undefined

function readUserName(): string {
  try {
    return userInfo().username
  } catch {
    // A container may run with a user ID that has no account name.
    return String(process.getuid?.() ?? 'unknown')
  }
}
