/**
 * The only file that reads a clock, sets a timer or draws a random number for the core and the backends. A simulation replaces the
 * runtime by its own, so that the same code runs in virtual time.
 */
import { AsyncResource } from 'node:async_hooks'
import { hostname, userInfo } from 'node:os'
import { setInterval } from 'node:timers'
import { onBeforeExit } from './before-exit.ts'

export interface Clocks {
  /** Milliseconds that never go back, with a fraction. Stops while the machine sleeps. */
  monotonicMs(): number
  /** Milliseconds since 1970. May jump. */
  wallMs(): number
}

export interface Timer {
  cancel(): void
}

export interface Runtime extends Clocks {
  /** Call `fire` once, not before `ms` milliseconds from now. @param keepsAlive the process does not end before that. Default false */
  after(ms: number, fire: () => void, keepsAlive?: boolean): Timer
  /** Keep the process alive until the returned function is called, because somebody awaits an answer or a deadline. */
  stayAlive(): () => void
  /** 128 random bits as text. */
  token(): string
  /** A number from 0 to below 1, for jitter. */
  random(): number
  /** Describes this process to people who look at a queue. */
  readonly identity: Identity
  /** Calls `listener` when the event loop has run empty, until the returned function is called. */
  onBeforeExit?(listener: () => void): () => void
}

export interface Identity {
  readonly host: string
  readonly pid: number
  readonly user: string
}

/** Resolves after `ms`. The caller awaits this, so the process stays alive until then. */
export function pause(runtime: Runtime, ms: number): Promise<void> {
  return new Promise((resolve) => runtime.after(ms, resolve, true))
}

/** setTimeout counts in an int32 and fires at once beyond it. */
const LONGEST_TIMER_MS: number = 2 ** 31 - 1

const TOKEN_BYTES = 16

/** The real function. Fake timers of a test would neither keep the process alive, nor let it end. */
const real = { setInterval }
/** How many keep this process alive, and the timer that does it. It is made only once, because that takes long. */
let awaited = 0
let anchor: NodeJS.Timeout | undefined

/**
 * Otherwise, a lease would be renewed in the context of the request that took it. Then a tracing library adds each renewal to the trace of that
 * request, for as long as the lease is held.
 */
const outside = new AsyncResource('holdfast')
// It still works after this, and Jest no longer reports it as an open handle.
outside.emitDestroy()

export const realRuntime: Runtime = {
  // Not performance.now(): it loads ten modules. That would delay each command that is started under a lock by a millisecond.
  monotonicMs() {
    const [seconds, nanoseconds] = process.hrtime()
    return seconds * 1e3 + nanoseconds / 1e6
  },
  wallMs: () => Date.now(),
  after(ms, fire, keepsAlive = false) {
    // In a test environment such as jsdom, a timer is a number.
    const timer: Partial<NodeJS.Timeout> = outside.runInAsyncScope(() =>
      setTimeout(fire, Math.min(Math.max(ms, 0), LONGEST_TIMER_MS)),
    )
    if (!keepsAlive) timer.unref?.()
    return { cancel: () => clearTimeout(timer as NodeJS.Timeout) }
  },
  stayAlive() {
    awaited += 1
    if (awaited === 1) (anchor ??= real.setInterval(() => {}, LONGEST_TIMER_MS)).ref()
    let done = false
    return () => {
      if (done) return
      done = true
      awaited -= 1
      if (awaited === 0) anchor!.unref()
    }
  },
  // Loaded at the first use, because the CLI's help and its watchdog need no token.
  token: () =>
    process.getBuiltinModule('node:crypto').randomBytes(TOKEN_BYTES).toString('base64url'),
  random: () => Math.random(),
  onBeforeExit,
  get identity() {
    identity ??= { host: hostname(), pid: process.pid, user: userName() }
    return identity
  },
}

/** The real function, as it is when this module is loaded. The fake timers of a test replace it by one that starts at 0. */
const { hrtime } = process
/** No system starts its first process sooner after the boot than this. */
const BOOT_MS = 10
/**
 * The clock that Node reads, for `clock_gettime`: the C library, and the number of the clock. On a Mac that is CLOCK_MONOTONIC_RAW, which goes on while
 * the machine sleeps. Its CLOCK_MONOTONIC is another one.
 */
const CLOCKS: Partial<Record<NodeJS.Platform, readonly [library: string, clock: number]>> = {
  linux: ['libc.so.6', 1],
  darwin: ['/usr/lib/libSystem.B.dylib', 4],
}

let readMachineMs: (() => number) | undefined

/**
 * The monotonic clock of the machine, in milliseconds since its start. Every process reads the same number, whatever runtime it
 * runs on.
 *
 * `/proc/uptime` is no substitute for it. It counts in steps of 10 ms (`os.uptime()` of Bun and Deno: of a second), and it goes
 * on while the machine sleeps, as the clock of Node does not: after the first sleep two processes would disagree for good.
 *
 * @throws Error where the runtime has no such clock
 */
export function machineMs(): number {
  readMachineMs ??= machineReader()
  return readMachineMs()
}

function machineReader(): () => number {
  const processMs = (): number => {
    const [seconds, nanoseconds] = hrtime()
    return seconds * 1e3 + nanoseconds / 1e6
  }
  // In Bun and Deno, `process.hrtime` starts at 0 with the process. Read it before `process.uptime`, so that a pause between the two calls
  // does not hide that.
  const readMs = processMs()
  const beganWithUs = readMs - process.uptime() * 1e3 <= BOOT_MS
  // The fake timers of Jest, Vitest and Sinon leave their clock on the function. If they were moved on by a day before this module was
  // loaded, every lease of other processes would look ended.
  const isFake = 'clock' in hrtime
  return beganWithUs || isFake ? clockOfLibc() : processMs
}

/** How Bun and Deno call the C library. Each describes a function by its own keys, and ignores those of the other. */
interface ForeignFunctions {
  dlopen(
    library: string,
    functions: object,
  ): { readonly symbols: { clock_gettime(clock: number, time: object): number } }
}

function clockOfLibc(): () => number {
  const { Deno: deno } = globalThis as { readonly Deno?: ForeignFunctions }
  const foreign = deno ?? (process.getBuiltinModule('bun:ffi') as ForeignFunctions | undefined)
  const words = {
    args: ['i32', 'ptr'],
    returns: 'i32',
    parameters: ['i32', 'buffer'],
    result: 'i32',
  }
  try {
    const [library, clock] = CLOCKS[process.platform]!
    const { symbols } = foreign!.dlopen(library, { clock_gettime: words })
    const time = new BigInt64Array(2)
    return () => {
      symbols.clock_gettime(clock, time)
      return Number(time[0]) * 1e3 + Number(time[1]) / 1e6
    }
  } catch (cause) {
    const text =
      'this process cannot read the clock that all processes on the machine share. ' +
      'Outside Node.js, that needs Linux or a Mac, and --allow-ffi on Deno; in a test, load holdfast before you fake the timers'
    throw new Error(text, { cause })
  }
}

let identity: Identity | undefined

function userName(): string {
  try {
    return userInfo().username
  } catch {
    // A container may run under a user id that has no account. Then the id is all there is to show.
    return String(process.getuid?.() ?? 'unknown')
  }
}
