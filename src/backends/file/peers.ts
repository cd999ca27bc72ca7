/**
 * The other processes at the same store. This file wakes them, and notices at once when one has ended.
 *
 * Each process listens on a socket in the store, named after its random instance id. A waiter keeps a connection to the process ahead of
 * it, and says who it is. A poke is one byte, in either direction. It only means "read the log", where the news is.
 *
 * Only the kernel can tell that a process is dead. It refuses a connection when no process still has the socket open. The end of a
 * connection is only a reason to ask. A missing socket file, a full backlog, or a connection that nobody accepts proves nothing, and then
 * the ttl decides. Other containers can reach a socket with a path as well, and a child process may inherit its descriptor. So the socket,
 * and all that depends on it, lives as long as any process has it open.
 *
 * A process that may not use sockets has a pipe instead (`pipe.ts`), and looks at the log and at the pipes of others several times a second.
 * If another process has died before it opened a pipe, its pid is the only evidence (`processes.ts`).
 */
import {
  chmodSync,
  closeSync,
  constants,
  existsSync,
  openSync,
  readdirSync,
  renameSync,
  statSync,
  unlinkSync,
  utimesSync,
} from 'node:fs'
import type { Server, Socket } from 'node:net'
import { connect, createServer } from 'node:net'
import { basename, dirname, join } from 'node:path'
import { BackendError } from '../../errors.ts'
import { NOBODY_LISTENS, REFUSES_WHEN_BUSY, WINDOWS, socketPath } from '../shared/platform.ts'
import { codeOf } from '../../util/error-info.ts'
import type { Timer } from '../../runtime/runtime.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { isPipeOpen, openPipe } from './pipe.ts'

/** If the store has more sockets than this, a process that opens it removes those of dead processes. */
const LITTER_MAX = 16
const LITTER_AGE_MS = 60_000
const TOUCH_AGAIN_MS = 3_600_000
/** When a connection ends without a refusal, ask again after this time. Each time that it happens again, wait for twice as long. */
const ASK_AGAIN_FIRST_MS = 2
const ASK_AGAIN_LONGEST_MS = 200
/** The end of the name of a pipe. */
const PIPE = '.pipe'
/** The bytes that arrive have no meaning, so all are read into the same small buffer. */
const INPUT_BUFFER = Buffer.alloc(64)

/** As many as the longest pid of any system has. */
const PID_DIGITS = 7

/** The name of a new instance: random, with the pid at its end. All have the same length. */
export function newInstance(): string {
  return realRuntime.token().slice(PID_DIGITS) + String(process.pid).padStart(PID_DIGITS, '0')
}

export interface ProcessEvents {
  /** Another process says that there is something to read. */
  poked(): void
  /** No process still has the socket of this instance open. */
  died(instance: string): void
  /** Whether the process of this instance has exited. Asked if neither socket nor pipe can tell. */
  hasExited(instance: string): boolean
}

type Liveness = 'alive' | 'dead' | 'unknown'

interface OtherProcess {
  socket: Socket | undefined
  /** Whether this process has an entry ahead of ours, so that its end matters. */
  watched: boolean
  askAgainMs: number
  retry: Timer | undefined
}

export class OtherProcesses {
  readonly #instance: string
  readonly #directory: string
  readonly #directoryFd: number
  readonly #mode: number
  readonly #events: ProcessEvents
  readonly #others = new Map<string, OtherProcess>()
  readonly #incoming = new Set<Socket>()
  /** The connections that have sent their instance id. */
  readonly #known = new Map<string, Socket>()
  #server: Server | undefined
  #lacksSocket = false
  /** The descriptor. `-1`: there will be none. */
  #pipe: number | undefined
  #hasLifeline = false
  #touchedAt = 0
  #watching = false
  #closed = false

  constructor(storeDirectory: string, instance: string, mode: number, events: ProcessEvents) {
    this.#instance = instance
    this.#directory = join(storeDirectory, 's')
    this.#directoryFd = openSync(this.#directory, constants.O_RDONLY)
    this.#mode = mode
    this.#events = events
  }

  /**
   * Makes this process reachable, and shows that it lives. Call it before the first entry joins, and again before each line.
   *
   * @param needsPipes whether some process at this store cannot use sockets, and so cannot ask ours
   */
  listen(needsPipes: boolean): void {
    if (this.#server || this.#lacksSocket) this.#touch()
    else this.#openSocket()
    if ((needsPipes || this.#lacksSocket) && this.#pipe === undefined) this.#openPipe()
  }

  /** Whether this process cannot use sockets: a sandbox forbids them, or the path is too long. */
  get lacksSocket(): boolean {
    return this.#lacksSocket
  }

  #openSocket(): void {
    this.#clearLitter()
    const server = createServer((socket) => this.#accept(socket))
    // Don't end the process if the socket is lost later. Without pokes, timers ask.
    server.on('error', () => {})
    // Exclusive: in a cluster, the primary process would listen in our place, and outlive us.
    if (WINDOWS) {
      const forAll = this.#mode !== 0o600
      server.listen({
        path: this.#path(this.#instance),
        exclusive: true,
        readableAll: forAll,
        writableAll: forAll,
      })
    } else {
      // The socket is bound under another name and then renamed. Otherwise: 1. Until it listens, a socket refuses connections as the dead
      // do.  2. Node removes the name that it has bound when a thread is terminated or a program ends, and a missing file proves no death.
      const path = this.#path(`${this.#instance}~`)
      try {
        server.listen({ path, backlog: 4096, exclusive: true })
        // A sandbox may allow a socket, and then not let it listen. It would refuse connections as the dead do.
        if (!server.listening) throw new Error('not allowed to listen')
        chmodSync(path, this.#mode)
        renameSync(path, this.#path(this.#instance))
      } catch (error) {
        // An open socket would keep this process alive forever.
        server.close()
        if (!existsSync(this.#directory))
          throw new BackendError('STORE_NOT_FOUND', 'the directory was removed', { cause: error })
        this.#lacksSocket = true
        return
      }
    }
    server.unref()
    this.#server = server
    this.#touchedAt = realRuntime.monotonicMs()
  }

  #openPipe(): void {
    // A child process has inherited our socket, and would not have the pipe. Without one, only the ttl shows to some that we have ended.
    this.#pipe = this.#hasLifeline
      ? -1
      : (openPipe(this.#pipePath(this.#instance), this.#mode) ?? -1)
    if (this.#pipe >= 0 || !this.#lacksSocket) return
    this.#pipe = undefined
    throw new BackendError(
      'PERMISSION_DENIED',
      `the lock store ${dirname(this.#directory)}: neither a Unix socket nor a named pipe can be made there; ` +
        'use a directory on another file system: file:/some/dir',
    )
  }

  /**
   * Returns what makes this instance look alive to others after this process has ended. It is the descriptor of the socket or of the pipe, which
   * a child process inherits. Windows cannot pass on a pipe. There it is the name of a second pipe, on which another process can listen.
   */
  lifeline(): number | string {
    // A pid says nothing about the heirs of a descriptor, so a sandboxed waiter needs the pipe.
    this.listen(!WINDOWS)
    this.#hasLifeline = true
    if (WINDOWS) return this.#path(standIn(this.#instance))
    if (this.#pipe !== undefined && this.#pipe >= 0) return this.#pipe
    const { _handle: handle } = this.#server as Server & {
      readonly _handle?: { readonly fd: number }
    }
    return handle?.fd ?? -1
  }

  poke(instance: string): void {
    if (this.#closed || instance === this.#instance) return
    const socket = this.#known.get(instance) ?? this.#connected(instance).socket
    // If an earlier byte is still unsent, the other process reads the log after it arrives. One byte is enough.
    if (socket?.writableLength === 0) socket.write('.')
  }

  /** Whether we watch for the end of any process. */
  get watching(): boolean {
    return this.#watching
  }

  /** From now on, watch for the end of exactly these processes. */
  watch(instances: ReadonlySet<string>): void {
    this.#watching = instances.size > 0
    for (const [instance, other] of this.#others) {
      other.watched = instances.has(instance)
      if (!other.watched && this.#others.size > 2 * instances.size + LITTER_MAX)
        this.#drop(instance, other)
    }
    for (const instance of instances)
      if (instance !== this.#instance) this.#connected(instance).watched = true
  }

  /** Asks the kernel whether any process has the socket of this instance open. */
  async ask(instance: string): Promise<Liveness> {
    if (instance === this.#instance) return 'alive'
    const answer = await this.#askAt(instance)
    return WINDOWS && answer === 'dead' ? this.#askAt(instance, standIn(instance)) : answer
  }

  /** @param name of the socket */
  #askAt(instance: string, name: string = instance): Promise<Liveness> {
    return new Promise((resolve) => {
      const socket = connect(this.#path(name))
      socket.once('connect', () => {
        socket.destroy()
        resolve('alive')
      })
      socket.once('error', (error) => resolve(this.#judge(error, instance)))
    })
  }

  /** The pids of all processes that use the store, or may do so. On Windows, also those at other stores. */
  async pids(): Promise<readonly number[]> {
    const [place, start] = WINDOWS
      ? [dirname(this.#path('')), basename(this.#path(''))]
      : [this.#directory, '']
    const names = readdirSync(place).filter((name) => name.startsWith(start))
    const instances = names.map((name) => instanceIn(name.slice(start.length)))
    const answers = await Promise.all(instances.map((instance) => this.ask(instance)))
    return [...new Set(instances.filter((_, index) => answers[index] !== 'dead').map(pidOf))]
  }

  /** The instance is dead for good, so its socket file can be removed. */
  bury(instance: string): void {
    const other = this.#others.get(instance)
    if (other) this.#drop(instance, other)
    this.#removeFiles(instance)
  }

  close(): void {
    if (this.#closed) return
    this.#closed = true
    for (const [instance, other] of this.#others) this.#drop(instance, other)
    for (const socket of this.#incoming) socket.destroy()
    // Remove the file first: a socket that is there but refuses would say that we died. Lingering entries are no longer ours, and stay.
    this.#removeFiles(this.#instance)
    this.#server?.close()
    if (this.#pipe !== undefined && this.#pipe >= 0) closeSync(this.#pipe)
    closeSync(this.#directoryFd)
  }

  /**
   * Touches the socket file. Otherwise: 1. A process holds for weeks, and the store is below /tmp.  2. A cleaner, such as systemd-tmpfiles,
   * removes what nobody has touched for ten days. It spares live sockets, but knows them by the name that they were bound to, and ours was
   * renamed.  3. The process dies, and without its socket nobody can find out before the ttl is over.
   */
  #touch(): void {
    const now = realRuntime.monotonicMs()
    if (now - this.#touchedAt < TOUCH_AGAIN_MS) return
    this.#touchedAt = now
    const seconds = realRuntime.wallMs() / 1000
    for (const path of [this.#path(this.#instance), this.#pipePath(this.#instance)]) {
      try {
        utimesSync(path, seconds, seconds)
      } catch {
        // There is none, or somebody has removed it. Then only the ttl shows that we have ended.
      }
    }
  }

  #accept(socket: Socket): void {
    socket.unref()
    this.#incoming.add(socket)
    let instance: string | undefined
    socket.on('data', (bytes) => {
      if (instance === undefined) {
        instance = bytes.toString('latin1', 0, this.#instance.length)
        this.#known.set(instance, socket)
      }
      this.#events.poked()
    })
    socket.on('error', () => {})
    socket.on('close', () => {
      this.#incoming.delete(socket)
      if (instance !== undefined && this.#known.get(instance) === socket)
        this.#known.delete(instance)
    })
  }

  #connected(instance: string): OtherProcess {
    let other = this.#others.get(instance)
    if (!other) {
      other = {
        socket: undefined,
        watched: false,
        askAgainMs: ASK_AGAIN_FIRST_MS,
        retry: undefined,
      }
      this.#others.set(instance, other)
    }
    if (!other.socket && !other.retry) this.#connect(instance, other)
    return other
  }

  /** @param name of the socket */
  #connect(instance: string, other: OtherProcess, name: string = instance): void {
    const heard = { buffer: INPUT_BUFFER, callback: () => (this.#events.poked(), true) }
    const socket = connect({ path: this.#path(name), onread: heard })
    let refused = false
    let connectedAt: number | undefined
    other.socket = socket
    socket.unref()
    socket.once('connect', () => (connectedAt = realRuntime.monotonicMs()))
    socket.write(this.#instance)
    socket.on('error', (error) => (refused ||= this.#judge(error, instance) === 'dead'))
    socket.on('close', () => {
      if (other.socket !== socket) return
      other.socket = undefined
      if (refused && WINDOWS && name === instance) this.#connect(instance, other, standIn(instance))
      else if (refused) {
        this.#others.delete(instance)
        this.#events.died(instance)
      } else if (other.watched) {
        // The process may have left the queue and ended before it could send its poke.
        this.#events.poked()
        const stood =
          connectedAt !== undefined &&
          realRuntime.monotonicMs() - connectedAt > ASK_AGAIN_LONGEST_MS
        this.#askAgain(instance, other, stood)
      } else {
        this.#others.delete(instance)
      }
    })
  }

  /** The connection has ended without a refusal. Ask again, and do so at once if it had lasted for some time. */
  #askAgain(instance: string, other: OtherProcess, stood: boolean): void {
    other.askAgainMs = stood
      ? ASK_AGAIN_FIRST_MS
      : Math.min(2 * other.askAgainMs, ASK_AGAIN_LONGEST_MS)
    other.retry = realRuntime.after(stood ? 0 : other.askAgainMs, () => {
      other.retry = undefined
      if (other.watched) this.#connect(instance, other)
      else this.#others.delete(instance)
    })
  }

  #drop(instance: string, other: OtherProcess): void {
    this.#others.delete(instance)
    other.retry?.cancel()
    const { socket } = other
    other.socket = undefined
    // Written bytes may not have been sent yet. `end` sends them first.
    socket?.end()
    socket?.unref()
  }

  #clearLitter(): void {
    const names = readdirSync(this.#directory)
    if (names.length <= LITTER_MAX) return
    for (const name of names) {
      // A socket that was just bound does not listen yet, and would refuse connections as the dead do.
      const madeAt =
        statSync(join(this.#directory, name), { throwIfNoEntry: false })?.mtimeMs ?? Infinity
      if (realRuntime.wallMs() - madeAt < LITTER_AGE_MS) continue
      const instance = instanceIn(name)
      void this.ask(instance).then((answer) => {
        if (answer === 'dead' && !this.#closed) this.#events.died(instance)
      })
    }
  }

  /** What a connection that has failed says about the process. Where we may not connect, its pipe says more. */
  #judge(error: Error, instance: string): Liveness {
    const isOpen = WINDOWS ? undefined : isPipeOpen(this.#pipePath(instance))
    if (isOpen === true) return 'alive'
    return isOpen === false || provesDeath(error, instance) || this.#hasExitedOpen(instance)
      ? 'dead'
      : 'unknown'
  }

  /**
   * Whether the process of an instance has exited without closing it. `close()` removes the socket
   * file and stops tracking children, so the record of a closed instance may lack a running child.
   * The file is checked last, because the process may close and exit between the two checks.
   */
  #hasExitedOpen(instance: string): boolean {
    return this.#events.hasExited(instance) && existsSync(join(this.#directory, instance))
  }

  #path(instance: string): string {
    return socketPath(this.#directory, this.#directoryFd, instance)
  }

  #pipePath(instance: string): string {
    return join(this.#directory, instance + PIPE)
  }

  #removeFiles(instance: string): void {
    for (const name of [instance, instance + PIPE]) removeFile(join(this.#directory, name))
  }
}

/** @param name of a socket or a pipe */
function instanceIn(name: string): string {
  return name.endsWith(PIPE) ? name.slice(0, -PIPE.length) : name
}

function pidOf(instance: string): number {
  return Number(instance.slice(-PID_DIGITS))
}

/** On Windows, a process that ends the commands of this instance listens under this name. */
function standIn(instance: string): string {
  return `${instance}~`
}

/**
 * Whether the socket of this instance is closed everywhere. On a Mac, the process must be gone as well. Otherwise:
 * 1. a compiler holds, and computes for minutes;  2. others try again and again, until 128 connections wait there;  3. the next one is refused, and
 * takes the lock.
 */
function provesDeath(error: Error, instance: string): boolean {
  return codeOf(error) === NOBODY_LISTENS && !(REFUSES_WHEN_BUSY && isRunning(pidOf(instance)))
}

function isRunning(pid: number): boolean {
  // If one of our own threads refuses, it has ended. And a stranger's file has no pid in its name.
  if (pid === process.pid || !Number.isInteger(pid)) return false
  try {
    return process.kill(pid, 0)
  } catch (error) {
    return codeOf(error) !== 'ESRCH'
  }
}

function removeFile(path: string): void {
  try {
    unlinkSync(path)
  } catch {
    // The next process that opens the store may remove it.
  }
}
