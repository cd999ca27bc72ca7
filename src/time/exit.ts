/**
 * Calls functions when this process ends, after the last line of the program: an error that nobody caught, `process.exit()`, a signal that
 * nobody handles, or nothing left to do.
 *
 * The program must end as it would without us, whatever other tools it uses. So nothing of Node is replaced before the end has begun.
 */
import { constants } from 'node:os'
import type { Writable } from 'node:stream'
import { areChildrenThere } from './children.ts'
import type { Runtime, Timer } from './runtime.ts'
import { nextTick, nextTurn } from './turn.ts'

const last = new Set<(isAlone: boolean) => void>()
let isListening = false
/** Fires when nobody has needed our listeners for `IDLE_MS`. */
let idle: Timer | undefined
const IDLE_MS = 250
/** A turn of the event loop that is this short has done nothing but look for signals and data. */
const FRESH_MS = 1
/** The `process.emit` that calls `actAll`. */
let ours: unknown

/** How long this process stays after its last function, in milliseconds. */
let stayMs = 0

/** Functions by which Node ends. Other tools replace them as well. */
type ExitFunctions = Record<'emit' | 'kill' | 'reallyExit', (...args: unknown[]) => unknown> & {
  readonly _exiting?: boolean
}
const node = process as unknown as ExitFunctions

/** Events before the last function that Node calls. */
const EVENTS = [
  ['beforeExit', mayEnd],
  ['uncaughtExceptionMonitor', mayEnd],
  ['exit', exits],
] as const

/**
 * From Ctrl-C, a service manager, a terminal that is closed, and nodemon. Ctrl-\ is not among them: it also ends an endless loop, in which
 * no listener is ever called.
 */
const SIGNALS = ['SIGINT', 'SIGTERM', 'SIGHUP', 'SIGUSR2'] as const

/**
 * Call `act` when this process ends. Nothing that it defers will happen.
 *
 * @param act `isAlone`: no process that this one started is still running
 */
export function atExit(runtime: Runtime, act: (isAlone: boolean) => void): () => void {
  last.add(act)
  if (!isListening) {
    isListening = true
    for (const [event, hear] of EVENTS) process.on(event, hear)
    for (const signal of SIGNALS) process.prependListener(signal, hearSignal)
    process.on('removeListener', removed)
  }
  return () => {
    if (last.delete(act) && last.size === 0) stopListeningSoon(runtime)
  }
}

/**
 * While we listen, Ctrl-C cannot end a long computation. So we stop, but only right after Node has looked for signals. Otherwise:
 * 1. SIGTERM comes while the program is busy, and Node keeps it for our listener.
 * 2. A timer removes the listener.
 * 3. Node drops the signal, and the program runs on.
 */
function stopListeningSoon(runtime: Runtime): void {
  idle?.cancel()
  idle = runtime.after(IDLE_MS, () => {
    const firedAt = runtime.monotonicMs()
    nextTurn(() => {
      if (last.size > 0) return
      if (runtime.monotonicMs() - firedAt > FRESH_MS) return stopListeningSoon(runtime)
      isListening = false
      for (const [event, hear] of EVENTS) process.off(event, hear)
      for (const signal of SIGNALS) process.off(signal, hearSignal)
      process.off('removeListener', removed)
    })
  })
}

/** The event that a listener was removed from in this turn. */
let removedFrom: unknown

/** A listener of `once` is removed before it is called, and others remove themselves. If it came before ours, it is gone when we look. */
function removed(event: unknown, listener: object): void {
  // Another copy of holdfast has only stepped aside, for us.
  if (OURS in listener) return
  removedFrom = event
  nextTick(() => (removedFrom = undefined))
}

/** For a function that acts at the end: keep the process alive for a moment, because a server drops the requests of a client that has gone. */
export function stayAtExit(ms: number): void {
  stayMs = Math.max(stayMs, ms)
}

const OURS = Symbol.for('holdfast.hearSignal')
Object.assign(hearSignal, { [OURS]: true })

function hearSignal(signal: NodeJS.Signals): void {
  const isAlone = process.listenerCount(signal) === 1 && removedFrom !== signal
  if (isAlone) endBy(signal)
  process.off(signal, hearSignal)
  if (isAlone) process.kill(process.pid, signal)
  else letOthersDecide(signal)
}

/**
 * The other listeners must find what they would find without us, because some end the process if nobody else listens: all copies of
 * signal-exit do that, and so does another copy of holdfast. So our listener is gone until all others were called. If one of them ends the
 * process, it sends the same signal once more.
 */
function letOthersDecide(signal: NodeJS.Signals): void {
  const { kill } = node
  const mine = (...to: unknown[]): unknown => {
    if (to[0] === process.pid && to[1] === signal && process.listenerCount(signal) === 0) endBy(signal)
    return kill.apply(process, to)
  }
  node.kill = mine
  nextTick(() => {
    if (node.kill === mine) node.kill = kill
    if (isListening) process.off(signal, hearSignal).prependListener(signal, hearSignal)
  })
}

function endBy(signal: NodeJS.Signals): void {
  // The first process of a container survives a signal that it sends to itself, and Windows has no signals.
  if (process.pid === 1 || process.platform === 'win32') process.exit(128 + constants.signals[signal])
  actAll()
}

/** Node may emit `exit` next. Act when `emit` returns: by then, all listeners and all tools that have replaced it are done. */
function mayEnd(): void {
  const { emit, _exiting: isExiting } = node
  // A listener of `exit` has thrown an error. So nothing more is emitted.
  if (isExiting && process.listenerCount('uncaughtException') === 0) return actAll()
  if (emit === ours) return
  const mine = function (this: unknown, ...event: unknown[]): unknown {
    const heard = emit.apply(this, event)
    if (event[0] === 'exit' && node.emit === mine) actAll()
    return heard
  }
  ours = mine
  node.emit = mine
}

/** After the listeners of `exit`, `process.exit()` calls `reallyExit`. */
function exits(): void {
  const { reallyExit } = node
  node.reallyExit = (...code) => {
    actAll()
    return reallyExit.apply(process, code)
  }
}

function actAll(): void {
  const isAlone = !areChildrenThere()
  atOnce(() => {
    for (const act of last) {
      try {
        act(isAlone)
      } catch {
        // An error here would change the exit code of the program. The leases end by themselves.
      }
    }
  })
  if (stayMs > 0) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, stayMs)
}

/**
 * Write now what `send` sends. node-redis would write in the next turn of the event loop, and there won't be one. An encrypted socket
 * writes only once in a turn, so everything for one socket leaves in one piece. Corking is not enough,
 * because one system call takes at most 1,024 chunks.
 */
function atOnce(send: () => void): void {
  const every = process.getBuiltinModule('node:net').Socket.prototype as { write: (...words: unknown[]) => boolean }
  const { write } = every
  const { setImmediate } = globalThis
  const chunks = new Map<Writable, Uint8Array[]>()
  every.write = function (this: Writable, chunk, encoding) {
    const pending = chunks.get(this) ?? []
    const charset = typeof encoding === 'string' ? (encoding as BufferEncoding) : undefined
    pending.push(typeof chunk === 'string' ? Buffer.from(chunk, charset) : (chunk as Uint8Array))
    chunks.set(this, pending)
    return true
  }
  Object.assign(globalThis, { setImmediate: (act: () => void) => act() })
  send()
  Object.assign(globalThis, { setImmediate })
  every.write = write
  for (const [socket, pending] of chunks) socket.write(Buffer.concat(pending))
}
