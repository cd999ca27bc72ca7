/**
 * Wakeups and failure detection between the processes that share a store.
 *
 * Each backend instance listens on a socket in the store, named after its random ID. A waiter keeps
 * a connection to the instance ahead of it, and sends its own ID first. A wakeup is a single byte
 * in either direction, and only means "read the log".
 *
 * Only the kernel can prove a death: it refuses connections once no process has the socket open. A
 * closed connection is merely a reason to probe. A missing socket file, a full backlog or an
 * unaccepted connection proves nothing, and the TTL then applies. A socket with a path is reachable
 * from other containers, and a child process can inherit its descriptor, so an instance counts as
 * alive while any process has its socket open.
 *
 * A process that is not allowed to use sockets opens a named pipe instead (`pipe.ts`), and polls
 * the log and its peers' pipes several times a second. If a peer died before opening a pipe, its
 * pid is the only evidence (`processes.ts`).
 */

import { chmodSync, closeSync, existsSync, renameSync } from 'node:fs'
import { connect, createServer, type Server, type Socket } from 'node:net'
import { dirname } from 'node:path'
import { toPages } from '../../backend-kit/to-pages.ts'
import { getErrorCode } from '../../errors/error-info.ts'
import { BackendError, StoreRemovedError } from '../../errors/errors.ts'
import {
  DEAD_SOCKET_ERROR_CODE,
  REFUSES_WHEN_BACKLOG_FULL,
  IS_WINDOWS,
} from '../../runtime/platform.ts'
import { realRuntime, type Timer } from '../../runtime/runtime.ts'
import { hasPipeReader, openPipe } from './pipe.ts'
import { MAX_OPEN_FILES } from './safe-fs.ts'
import { parseInstanceId, SocketFiles } from './socket-files.ts'

/** If a store has more sockets than this, a process that opens it removes those of dead peers. */
const CLEANUP_SOCKET_THRESHOLD = 16
const CLEANUP_MIN_AGE_MS = 60_000
/** The bounds of the exponential backoff for reconnecting to a peer that is not proven dead. */
const MIN_BACKOFF_MS = 2
const MAX_BACKOFF_MS = 200
/** The content of wakeups is irrelevant, so all sockets read into the same small buffer. */
const WAKEUP_READ_BUFFER = Buffer.alloc(64)

/** The number of digits in the longest pid on any supported system. */
const PID_DIGITS = 7

/** Creates a fixed-length ID for a backend instance: random characters followed by the pid. */
export function createInstanceId(): string {
  return realRuntime.token().slice(PID_DIGITS) + String(process.pid).padStart(PID_DIGITS, '0')
}

export interface PeerEvents {
  /** Called when a peer signals that the log has new lines. */
  onWakeup(): void
  /** Called when an instance is proven dead: no process has its socket open. */
  onDeath(instance: string): void
  /** Checks by pid whether an instance has exited. Used if its socket and pipe are inconclusive. */
  hasExited(instance: string): boolean
}

type Liveness = 'alive' | 'dead' | 'unknown'

interface Peer {
  socket: Socket | undefined
  /** Whether the peer has an entry ahead of a local waiter, so that its death must be detected. */
  isWatched: boolean
  backoffMs: number
  reconnectTimer: Timer | undefined
}

export class Peers {
  readonly #instanceId: string
  readonly #files: SocketFiles
  readonly #fileMode: number
  readonly #callbacks: PeerEvents
  readonly #peers = new Map<string, Peer>()
  readonly #incomingSockets = new Set<Socket>()
  /** The incoming connections that have sent their instance ID. */
  readonly #incomingByInstance = new Map<string, Socket>()
  #server: Server | undefined
  #lacksSocket = false
  /** The pipe's descriptor. `undefined` if not opened yet, `-1` if this instance will have none. */
  #pipeFd: number | undefined
  #isLivenessHandleShared = false
  #isWatching = false
  #isClosed = false

  constructor(storeDirectory: string, instance: string, mode: number, events: PeerEvents) {
    this.#instanceId = instance
    this.#files = new SocketFiles(storeDirectory, instance, mode)
    this.#fileMode = mode
    this.#callbacks = events
  }

  /**
   * Opens the socket or pipe that makes this instance reachable and proves that it is alive. Call
   * this before the first `acquire`, and again before each log line.
   *
   * @param needsPipes - Whether any user of the store is unable to probe sockets.
   */
  listen(needsPipes: boolean): void {
    if (this.#server || this.#lacksSocket) this.#files.refreshTimestamps()
    else this.#openSocket()
    if ((needsPipes || this.#lacksSocket) && this.#pipeFd === undefined) this.#openPipe()
  }

  /** Whether this process cannot use sockets: a sandbox forbids them, or the path is too long. */
  get lacksSocket(): boolean {
    return this.#lacksSocket
  }

  #openSocket(): void {
    this.#files.assertDirectoryIsNoLink()
    this.#cleanUpDeadPeers()
    const server = createServer((socket) => this.#accept(socket))
    // A later socket error must not crash the process. Without wakeups, waiters still poll.
    server.on('error', () => {})
    // Without `exclusive`, a cluster's primary process would own the socket and outlive this
    // worker.
    if (IS_WINDOWS) {
      const isShared = this.#fileMode !== 0o600
      server.listen({
        path: this.#files.getSocketPath(this.#instanceId),
        exclusive: true,
        readableAll: isShared,
        writableAll: isShared,
      })
    } else {
      // Bind under a temporary name and then rename, for two reasons:
      // - Until it listens, a socket refuses connections, which peers would take as proof of death.
      // - Node unlinks the bound name when a thread or program ends, and a missing file cannot
      //   prove a death.
      const path = this.#files.getSocketPath(`${this.#instanceId}~`)
      try {
        server.listen({ path, backlog: 4096, exclusive: true })
        // A sandbox may allow bind but deny listen. Peers would then consider this instance dead.
        if (!server.listening) throw new Error('not allowed to listen')
        chmodSync(path, this.#fileMode)
        renameSync(path, this.#files.getSocketPath(this.#instanceId))
      } catch (error) {
        // Socket setup has failed. Close the server, which would otherwise keep this process alive.
        server.close()
        if (!existsSync(this.#files.directory))
          throw new StoreRemovedError(dirname(this.#files.directory), { cause: error })
        this.#files.assertCanCreateFiles()
        this.#lacksSocket = true
        return
      }
    }
    server.unref()
    this.#server = server
    this.#files.recordCreation()
  }

  #openPipe(): void {
    this.#files.assertDirectoryIsNoLink()
    // Do not open a pipe if a child has already inherited the socket: the child would lack the
    // pipe, so this instance would look dead while the child still runs. Peers that cannot use
    // sockets then rely on the TTL.
    this.#pipeFd = this.#isLivenessHandleShared
      ? -1
      : (openPipe(this.#files.getPipePath(this.#instanceId), this.#fileMode) ?? -1)
    if (this.#pipeFd >= 0 || !this.#lacksSocket) return
    this.#pipeFd = undefined
    this.#files.assertCanCreateFiles()
    throw new BackendError(
      'PERMISSION_DENIED',
      `the lock store ${dirname(this.#files.directory)}: neither a Unix socket nor a named pipe can be created there; ` +
        'use a directory on another file system: file:/some/dir',
    )
  }

  /**
   * Returns a handle that keeps this instance alive after this process exits: the descriptor of the
   * socket or pipe, for a child process to inherit. Windows cannot pass on a pipe, so there it is
   * the name of a second pipe on which another process can listen.
   */
  openLivenessHandle(): number | string {
    // Also open a named pipe for the child to inherit. A sandboxed waiter cannot probe sockets, and
    // this process's pid does not tell the waiter whether a child is still running.
    this.listen(!IS_WINDOWS)
    this.#isLivenessHandleShared = true
    if (IS_WINDOWS) return this.#files.getSocketPath(getWatchdogPipeName(this.#instanceId))
    if (this.#pipeFd !== undefined && this.#pipeFd >= 0) return this.#pipeFd
    const { _handle: handle } = this.#server as Server & {
      readonly _handle?: { readonly fd: number }
    }
    return handle?.fd ?? -1
  }

  wake(instance: string): void {
    if (this.#isClosed || instance === this.#instanceId) return
    const socket = this.#incomingByInstance.get(instance) ?? this.#ensureConnected(instance).socket
    // Coalesce wakeups: if a byte is still unsent, the peer will read the log when it arrives.
    if (socket?.writableLength === 0) socket.write('.')
  }

  /** Whether this instance is monitoring any peer in order to detect its death. */
  get isWatching(): boolean {
    return this.#isWatching
  }

  /** Replaces the set of peers whose death must be detected. */
  watch(instances: ReadonlySet<string>): void {
    this.#isWatching = instances.size > 0
    for (const [instance, peer] of this.#peers) {
      peer.isWatched = instances.has(instance)
      if (!peer.isWatched && this.#peers.size > 2 * instances.size + CLEANUP_SOCKET_THRESHOLD)
        this.#disconnect(instance, peer)
    }
    for (const instance of instances)
      if (instance !== this.#instanceId) this.#ensureConnected(instance).isWatched = true
  }

  /** Checks whether any process has the instance's socket open, by connecting to it. */
  async probe(instance: string): Promise<Liveness> {
    if (instance === this.#instanceId) return 'alive'
    const liveness = await this.#probeSocket(instance)
    return IS_WINDOWS && liveness === 'dead'
      ? this.#probeSocket(instance, getWatchdogPipeName(instance))
      : liveness
  }

  /** Probes many instances, a few at a time. Returns those that are proven dead. */
  async findDead(instances: Iterable<string>): Promise<Set<string>> {
    const dead = new Set<string>()
    const addIfDead = async (instance: string): Promise<void> => {
      if ((await this.probe(instance)) === 'dead') dead.add(instance)
    }
    for (const page of toPages([...instances], MAX_OPEN_FILES))
      if (!this.#isClosed) await Promise.all(page.map(addIfDead))
    return dead
  }

  /** @param name - The socket's name, if it is not the instance ID. */
  #probeSocket(instance: string, name: string = instance): Promise<Liveness> {
    return new Promise((resolve) => {
      const socket = connect(this.#files.getPeerAddress(name))
      socket.once('connect', () => {
        socket.destroy()
        resolve('alive')
      })
      socket.once('error', (error) => resolve(this.#classifyConnectError(error, instance)))
    })
  }

  /**
   * Lists the pids that may be using the store. On Windows, this includes users of other stores.
   */
  async listPids(): Promise<readonly number[]> {
    const instances = this.#files.listInstances()
    const dead = await this.findDead(instances)
    return [...new Set(instances.filter((instance) => !dead.has(instance)).map(parsePid))]
  }

  /**
   * Disconnects from an instance whose death has been recorded, and removes its socket and pipe.
   */
  removeDead(instance: string): void {
    const peer = this.#peers.get(instance)
    if (peer) this.#disconnect(instance, peer)
    this.#files.remove(instance)
  }

  /** Without its socket and pipe, this instance cannot be proven dead, so its TTLs apply. */
  removeOwnFiles(): void {
    this.#files.removeOwn()
  }

  /** @param asIfKilled - Leaves the socket and pipe files, by which peers then prove a death. */
  close({ asIfKilled = false }: { readonly asIfKilled?: boolean } = {}): void {
    if (this.#isClosed) return
    this.#isClosed = true
    for (const [instance, peer] of this.#peers) this.#disconnect(instance, peer)
    for (const socket of this.#incomingSockets) socket.destroy()
    // Remove the socket and pipe files before closing them: peers would take a socket file that
    // refuses connections for a crash. Locks that are retained after release have no owning
    // instance, so closing does not affect them.
    if (!asIfKilled) this.removeOwnFiles()
    this.#server?.close()
    if (this.#pipeFd !== undefined && this.#pipeFd >= 0) closeSync(this.#pipeFd)
    this.#files.close()
  }

  #accept(socket: Socket): void {
    socket.unref()
    this.#incomingSockets.add(socket)
    let instance: string | undefined
    socket.on('data', (bytes) => {
      if (instance === undefined) {
        instance = bytes.toString('latin1', 0, this.#instanceId.length)
        this.#incomingByInstance.set(instance, socket)
      }
      this.#callbacks.onWakeup()
    })
    socket.on('error', () => {})
    socket.on('close', () => {
      this.#incomingSockets.delete(socket)
      if (instance !== undefined && this.#incomingByInstance.get(instance) === socket)
        this.#incomingByInstance.delete(instance)
    })
  }

  #ensureConnected(instance: string): Peer {
    let peer = this.#peers.get(instance)
    if (!peer) {
      peer = {
        socket: undefined,
        isWatched: false,
        backoffMs: MIN_BACKOFF_MS,
        reconnectTimer: undefined,
      }
      this.#peers.set(instance, peer)
    }
    if (!peer.socket && !peer.reconnectTimer) this.#connect(instance, peer)
    return peer
  }

  /** @param name - The socket's name, if it is not the instance ID. */
  #connect(instance: string, peer: Peer, name: string = instance): void {
    const onread = {
      buffer: WAKEUP_READ_BUFFER,
      callback: () => (this.#callbacks.onWakeup(), true),
    }
    const socket = connect({ path: this.#files.getPeerAddress(name), onread })
    let isDead = false
    let connectedAt: number | undefined
    peer.socket = socket
    socket.unref()
    socket.once('connect', () => (connectedAt = realRuntime.monotonicMs()))
    socket.write(this.#instanceId)
    socket.on(
      'error',
      (error) => (isDead ||= this.#classifyConnectError(error, instance) === 'dead'),
    )
    socket.on('close', () => {
      if (peer.socket !== socket) return
      peer.socket = undefined
      if (isDead && IS_WINDOWS && name === instance)
        this.#connect(instance, peer, getWatchdogPipeName(instance))
      else if (isDead) {
        this.#peers.delete(instance)
        this.#callbacks.onDeath(instance)
      } else if (peer.isWatched) {
        // Treat the closed connection as a wakeup, because the peer may have released its lock and
        // exited before it could send one.
        this.#callbacks.onWakeup()
        const wasStable =
          connectedAt !== undefined && realRuntime.monotonicMs() - connectedAt > MAX_BACKOFF_MS
        this.#scheduleReconnect(instance, peer, wasStable)
      } else {
        this.#peers.delete(instance)
      }
    })
  }

  /**
   * Reconnects to a peer that is not proven dead: at once if the connection was stable, otherwise
   * with exponential backoff.
   */
  #scheduleReconnect(instance: string, peer: Peer, wasStable: boolean): void {
    peer.backoffMs = wasStable ? MIN_BACKOFF_MS : Math.min(2 * peer.backoffMs, MAX_BACKOFF_MS)
    peer.reconnectTimer = realRuntime.after(wasStable ? 0 : peer.backoffMs, () => {
      peer.reconnectTimer = undefined
      if (peer.isWatched) this.#connect(instance, peer)
      else this.#peers.delete(instance)
    })
  }

  #disconnect(instance: string, peer: Peer): void {
    this.#peers.delete(instance)
    peer.reconnectTimer?.cancel()
    const { socket } = peer
    peer.socket = undefined
    // Written bytes may not have been sent yet. `end` sends them first.
    socket?.end()
    socket?.unref()
  }

  #cleanUpDeadPeers(): void {
    const names = this.#files.listNames()
    if (names.length <= CLEANUP_SOCKET_THRESHOLD) return
    for (const name of names) {
      // Skip new sockets: one that is bound but not yet listening would look dead.
      const modifiedAt = this.#files.stat(name)?.mtimeMs ?? Infinity
      if (realRuntime.wallMs() - modifiedAt < CLEANUP_MIN_AGE_MS) continue
      const instance = parseInstanceId(name)
      void this.probe(instance).then((liveness) => {
        if (liveness === 'dead' && !this.#isClosed) this.#callbacks.onDeath(instance)
      })
    }
  }

  /**
   * Infers a peer's liveness from a failed connection. The peer's pipe takes precedence, because a
   * sandbox may have denied the connection.
   */
  #classifyConnectError(error: Error, instance: string): Liveness {
    const hasPipe = this.#files.hasPipe(instance)
    const isOpen = hasPipe ? hasPipeReader(this.#files.getPipePath(instance)) : undefined
    if (isOpen === true) return 'alive'
    return isOpen === false ||
      provesDeath(error, instance) ||
      this.#hasExitedWithoutClosing(instance)
      ? 'dead'
      : 'unknown'
  }

  /**
   * Whether an instance's process has exited without calling `close()`, judged by its pid and a
   * leftover socket file. A closed instance must not count: it stops recording its children in the
   * log, so an unrecorded child may still be running. `close()` removes the socket file, unless
   * all its locks may be freed. The file is checked last because the process may close and exit
   * between the two checks.
   */
  #hasExitedWithoutClosing(instance: string): boolean {
    return this.#callbacks.hasExited(instance) && this.#files.stat(instance) !== undefined
  }
}

function parsePid(instance: string): number {
  return Number(instance.slice(-PID_DIGITS))
}

/**
 * Returns the name of an instance's second pipe on Windows. The CLI's watchdog process listens on
 * it, so that the instance counts as alive for as long as the watchdog runs.
 */
function getWatchdogPipeName(instance: string): string {
  return `${instance}~`
}

/**
 * Whether a connection error proves that no process has the instance's socket open.
 *
 * macOS also refuses connections when the backlog of 128 is full, as happens when a CPU-bound
 * holder is probed repeatedly. There the process must be gone too, or a live holder would lose its
 * lock.
 */
function provesDeath(error: Error, instance: string): boolean {
  return (
    getErrorCode(error) === DEAD_SOCKET_ERROR_CODE &&
    !(REFUSES_WHEN_BACKLOG_FULL && isRunning(parsePid(instance)))
  )
}

function isRunning(pid: number): boolean {
  // If the pid is this process's own, the socket that refused the connection belonged to a thread
  // that has ended. If the pid is not a number, holdfast did not create the socket file.
  if (pid === process.pid || !Number.isInteger(pid)) return false
  try {
    return process.kill(pid, 0)
  } catch (error) {
    return getErrorCode(error) !== 'ESRCH'
  }
}
