/**
 * The `file:` backend: locks for the processes of one user on one host, without a server.
 *
 * It uses the same lock table as `memory:`. All processes append to a shared log and replay it
 * (`segment-log.ts`, `log-line.ts`). They wake each other through sockets, which also let the
 * kernel report a process's death (`peers.ts`, `owner-monitor.ts`). The directory is private to the
 * user (`directory.ts`).
 *
 * Commands issued in the same tick are batched into one log line. Log I/O is synchronous, and
 * normally only touches the page cache.
 */

import { existsSync } from 'node:fs'
import { okDiagnostic } from '../../backend-kit/diagnostics.ts'
import { closedError } from '../../backend-kit/errors.ts'
import { Listeners } from '../../backend-kit/listeners.ts'
import { throwUnknownCommand } from '../../command.ts'
import type {
  Backend,
  Command,
  Diagnostic,
  BackendEvent,
  BackendPolicy,
  CommandResult,
  QueueSnapshot,
  RenewResult,
  AcquireResult,
} from '../../contract.ts'
import { StoreRemovedError } from '../../errors/errors.ts'
import type { QueueEntry } from '../../queue/entry.ts'
import type { ClockReading } from '../../queue/expiry.ts'
import type { LockTable } from '../../queue/lock-table.ts'
import { nextTick, nextLoopIteration } from '../../runtime/next-tick.ts'
import { isReplaceableLogError, replaceAbandonedLog } from './abandoned-log.ts'
import { Announcements } from './announcements.ts'
import { UnconfirmedRebootError } from './boot-check.ts'
import { createMachineClock, type FileClock } from './clock.ts'
import {
  type FileModes,
  getDefaultDirectory,
  getFileModes,
  isNetworkFs,
  prepareDirectory,
  resolveStorePath,
} from './directory.ts'
import { toFileError } from './errors.ts'
import { isInstanceId, type LogOp } from './log-line.ts'
import { type OpenStore, OwnerMonitor } from './owner-monitor.ts'
import { Peers, createInstanceId } from './peers.ts'
import { LOCAL_POLICY } from './policy.ts'
import { catchUpAndCheckExited, ProcessRecorder } from './process-recorder.ts'
import type { Replica, OpResult } from './replica.ts'
import { SegmentLog } from './segment-log.ts'

type ReadSnapshots = (table: LockTable, now: ClockReading) => (QueueSnapshot | null)[]

export interface FileOptions {
  /**
   * The store's directory. A relative path is resolved when the backend is created.
   *
   * @defaultValue a per-user directory
   */
  readonly directory?: string
  /**
   * Whether to share the store with the directory's group. Any user with write access can forge
   * locks.
   *
   * @defaultValue false
   */
  readonly shared?: boolean
  /**
   * The clock, which tests replace.
   *
   * @defaultValue the host's clock
   */
  readonly clock?: FileClock
}

/**
 * One in this many log flushes yields to the event loop first, so that a tight loop of lock
 * commands does not starve timers and I/O.
 */
const MAX_CONSECUTIVE_FLUSHES = 64

interface PendingOp {
  readonly op: LogOp
  readonly resolve: (result: OpResult) => void
  readonly reject: (error: unknown) => void
}

export class FileBackend implements Backend {
  readonly kind = 'file'
  readonly policy: BackendPolicy = LOCAL_POLICY

  /** `undefined` selects the user's default directory. */
  readonly #directory: string | undefined
  readonly #isShared: boolean
  readonly #fileMode: number
  readonly #clock: FileClock
  readonly #listeners = new Listeners()
  readonly #announcements = new Announcements()
  readonly #monitor = new OwnerMonitor({
    getStore: () => this.#store,
    trySubmit: (op) => this.#trySubmit(op),
    readLog: () => this.#handleWakeup(),
  })
  #store: OpenStore | undefined
  readonly #processRecorder: ProcessRecorder
  /**
   * The entries whose release could not be written, as on a full disk. `undefined` until a release
   * has failed. It may then still be empty, because a failed `acquire` can take effect later.
   */
  #unreleasedEntries: WeakSet<object> | undefined
  #batch: PendingOp[] = []
  #consecutiveFlushes = 0
  #isClosed = false

  constructor(options: FileOptions) {
    // Resolve the path now. If that waited until first use, a `chdir` in between would select a
    // different store.
    this.#directory =
      options.directory === undefined ? undefined : resolveStorePath(options.directory)
    this.#isShared = options.shared ?? false
    this.#fileMode = getFileModes(this.#isShared).file
    this.#clock = options.clock ?? createMachineClock()
    this.#processRecorder = new ProcessRecorder({
      getStore: () => this.#store,
      ownsEntryInUse: () => this.#ownsEntryInUse(),
    })
  }

  /** The absolute path of the store's directory. */
  get directory(): string {
    return this.#directory ?? getDefaultDirectory()
  }

  /** Whether the directory is on a network file system, which this backend cannot use. */
  get isOnNetworkFs(): boolean {
    try {
      return isNetworkFs(this.directory)
    } catch {
      // The first acquisition reports what is wrong with the directory.
      return false
    }
  }

  /**
   * The store's directory if it does not exist, otherwise `undefined`. Inspecting locks never
   * creates it, because the path may be mistyped.
   */
  get directoryPathIfMissing(): string | undefined {
    return this.#store || existsSync(this.directory) ? undefined : this.directory
  }

  /**
   * Returns a handle that lets a child process keep this instance alive: a descriptor to inherit
   * or, on Windows, the name of a pipe to listen on. This instance's locks then stay held until the
   * child has exited too, or until their TTL expires.
   */
  openLivenessHandle(): number | string {
    return this.#withStore(({ peers, log }) => {
      this.#processRecorder.withdraw(log)
      return peers.openLivenessHandle()
    })
  }

  execute<C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] {
    return commands.map((command) => this.#executeOne(command) as Promise<CommandResult<C>>)
  }

  subscribe(listener: (event: BackendEvent) => void): () => void {
    return this.#listeners.add(listener)
  }

  watch(name: string, listener: () => void): () => void {
    return this.#announcements.watch(name, listener)
  }

  announce(): void {
    if (this.#store) this.#announcements.announce(this.directory, this.#fileMode)
  }

  async #executeOne(command: Command): Promise<unknown> {
    switch (command.op) {
      case 'acquire':
        return this.#monitor.trackWaiter(command.request.ownerToken, await this.#acquire(command))
      case 'renew':
        return this.#monitor.trackWaiter(
          command.ref.ownerToken,
          (await this.#submit(command)) as RenewResult,
        )
      case 'release':
        this.#monitor.forgetWaiter(command.ref.ownerToken)
        return this.#submit(command)
      case 'inspect': {
        const read: ReadSnapshots = (table, now) => [table.inspect(command.name, now, command)]
        // A holder that asks about itself is alive, so no other process has to be probed.
        const [snapshot] = await this.#readSnapshots(read, { removesDeadOwners: !command.holder })
        return snapshot ?? null
      }
      case 'forceRelease': {
        // The log's format has no retention here. Versions that ignore one would see other holders.
        const { op, name, fencingToken } = command
        return this.#submit({ op, name, fencingToken })
      }
      default:
        return throwUnknownCommand(command)
    }
  }

  async #acquire(command: Command<'acquire'>): Promise<AcquireResult> {
    const result = (await this.#submit(command)) as AcquireResult
    // A non-blocking request is not retried, so check that the holders are alive before rejecting
    // it.
    const isBusy = result.status === 'rejected' && result.reason === 'busy'
    if (!isBusy || !(await this.#monitor.removeDeadOwners([command.request.name]))) return result
    return (await this.#submit(command)) as AcquireResult
  }

  async *list(prefixes: readonly string[], maxWaiters?: number): AsyncGenerator<QueueSnapshot[]> {
    const read: ReadSnapshots = (table, now) => table.list(prefixes, now, maxWaiters)
    yield this.#readSnapshots(read, { removesDeadOwners: true })
  }

  /** Reads snapshots from the up-to-date log. */
  async #readSnapshots(
    readSnapshots: ReadSnapshots,
    { removesDeadOwners }: { readonly removesDeadOwners: boolean },
  ): Promise<QueueSnapshot[]> {
    // Earlier commands must take effect first.
    this.#flush()
    if (!this.#isClosed && this.directoryPathIfMissing !== undefined) return []
    const read = (): QueueSnapshot[] =>
      this.#withStore(({ instanceId, log, peers }) => {
        this.#announcements.monitorIfWatched(this.directory, this.#fileMode)
        log.catchUp()
        // A process that cannot use sockets may have joined, and needs a pipe to tell that this one
        // is alive. Open the pipe on reads too, because a holder does not write between renewals.
        if (log.replica.needsPipes && log.replica.processes.has(instanceId)) peers.listen(true)
        return readSnapshots(log.replica.table, this.#clock.now()).filter(
          (snapshot) => snapshot !== null,
        )
      })
    let snapshots: QueueSnapshot[]
    try {
      snapshots = read()
    } catch (error) {
      await this.#replaceAbandonedLog(error)
      snapshots = read()
    }
    if (!removesDeadOwners) return snapshots
    // Do not report dead processes as holders: an acquisition would succeed immediately.
    const hadDeadOwners = await this.#monitor.removeDeadOwners(snapshots.map(({ name }) => name))
    return hadDeadOwners ? read() : snapshots
  }

  async diagnose(): Promise<readonly Diagnostic[]> {
    try {
      this.#withStore(() => {})
    } catch (error) {
      if (!(error instanceof UnconfirmedRebootError)) throw error
      await this.#replaceAbandonedLog(error)
    }
    const scope = 'locks apply only to processes on this host that use this directory'
    return [
      okDiagnostic('store', `${this.directory} is readable and writable`),
      okDiagnostic('scope', scope),
    ]
  }

  async close(): Promise<void> {
    if (this.#isClosed) return
    this.#flush()
    this.#isClosed = true
    this.#listeners.clear()
    // A release that was not written would block its lock for the whole TTL, unless peers can prove
    // that this instance is dead. If work may still run under another of its locks, the instance
    // must stay alive until the process exits.
    const asIfKilled = this.#unreleasedEntries !== undefined
    if (asIfKilled && this.#ownsEntryInUse()) return this.#announcements.stopMonitoring()
    this.#processRecorder.close()
    this.#closeStore({ asIfKilled })
  }

  /** Whether this instance has a queue entry that it has not tried to give up. */
  #ownsEntryInUse(): boolean {
    if (!this.#store) return false
    const { instanceId, log } = this.#store
    return log.replica.table
      .listEntries()
      .some((entry) => entry.owner === instanceId && !this.#unreleasedEntries?.has(entry))
  }

  #rememberFailedRelease({ ref, retainMs }: Command<'release'>): void {
    this.#unreleasedEntries ??= new WeakSet()
    const entry = this.#store?.log.replica.table.getEntry(ref.ownerToken)
    // A client retains a lock if it is closed while work still runs under that lock.
    if (entry && retainMs === 0) this.#unreleasedEntries.add(entry)
  }

  #submit(op: LogOp): Promise<OpResult> {
    return new Promise((resolve, reject) => {
      if (this.#isClosed) return reject(closedError('file'))
      // Read the clock only to fail fast. It throws if a test installed fake timers before holdfast
      // was loaded; the flush would then never run, and the command would hang.
      if (!this.#store) this.#clock.now()
      this.#batch.push({ op, resolve, reject })
      if (this.#batch.length === 1) this.#scheduleFlush()
    })
  }

  /**
   * Submits a best-effort operation that only shortens waiting. If it fails, lease expiry and
   * polling take over.
   *
   * @returns Whether the operation was written.
   */
  async #trySubmit(op: LogOp): Promise<boolean> {
    try {
      await this.#submit(op)
      return true
    } catch {
      // Safe to ignore: if the log stays unwritable, the next lock command reports the error.
      return false
    }
  }

  /**
   * Schedules the write of the batched operations with `nextTick`. Such callbacks run before timers
   * and I/O, so an occasional write waits for the next event loop iteration to avoid starving them.
   */
  #scheduleFlush(): void {
    this.#consecutiveFlushes += 1
    if (this.#consecutiveFlushes < MAX_CONSECUTIVE_FLUSHES) return nextTick(() => this.#flush())
    this.#consecutiveFlushes = 0
    nextLoopIteration(() => this.#flush())
  }

  #flush(): void {
    const batch = this.#batch
    if (batch.length === 0) return
    this.#batch = []
    try {
      const results = this.#withStore((store) => {
        const { needsPipes } = store.log.replica
        store.peers.listen(needsPipes)
        const ops = batch.map(({ op }) => op)
        if (store.peers.lacksSocket && !needsPipes) ops.push({ op: 'requirePipes' })
        // Record that this process has children, so that its locks are not freed at its death while
        // they run. Even a child older than the lock, such as a pool worker, may work under it.
        if (this.#processRecorder.hasChildrenToRecord)
          ops.push({ op: 'setHasChildren', hasChildren: true })
        const opResults = store.log.commit(ops)
        // The commit may have replayed `requirePipes` from a process that cannot use sockets. Open
        // a pipe, so that the other process can tell that this one is alive.
        if (store.log.replica.needsPipes && !needsPipes) store.peers.listen(true)
        store.log.reserveTokens(findHighestFencingToken(opResults))
        return opResults
      })
      batch.forEach(({ resolve }, index) => resolve(results[index]))
      this.#runMaintenance()
    } catch (error) {
      for (const { op } of batch) if (op.op === 'release') this.#rememberFailedRelease(op)
      const recovered = this.#replaceAbandonedLog(error)
      for (const { op, resolve, reject } of batch)
        recovered.then(() => this.#submit(op)).then(resolve, reject)
    }
  }

  /** @throws `error` if a new log would not cure it, or if the log is still in use. */
  async #replaceAbandonedLog(error: unknown): Promise<void> {
    if (this.#isClosed || !isReplaceableLogError(error)) throw error
    const { directory } = this
    this.#closeStore()
    await replaceAbandonedLog(error, {
      directory,
      fileMode: this.#fileMode,
      clock: this.#clock,
      openStore: (abandonedSegment) => void this.#getOrOpenStore(abandonedSegment),
    })
  }

  #runMaintenance(): void {
    try {
      this.#store?.log.rotateIfNeeded()
      this.#processRecorder.writeIfChanged()
    } catch {
      // The batch has already succeeded. If the log is unusable, for example because the disk is
      // full, the next command reports the error.
    }
  }

  /**
   * Calls `use` with the open store. If the directory was removed, retries once with a new, empty
   * store.
   */
  #withStore<T>(use: (store: OpenStore) => T): T {
    try {
      try {
        return use(this.#getOrOpenStore())
      } catch (error) {
        if (!(error instanceof StoreRemovedError)) throw error
        this.#closeStore()
        this.#listeners.emit({ type: 'resync' })
        return use(this.#getOrOpenStore())
      }
    } catch (error) {
      throw toFileError(this.#directory ?? 'of this user', error)
    }
  }

  /** @param abandonedSegment - The number of a segment that was just found to have no users. */
  #getOrOpenStore(abandonedSegment?: number): OpenStore {
    if (this.#isClosed) throw closedError('file')
    if (this.#store) return this.#store
    const { directory } = this
    const modes = prepareDirectory(directory, this.#isShared, 's')
    const instance = createInstanceId()
    const peers = new Peers(directory, instance, modes.file, {
      onWakeup: () => this.#handleWakeup(),
      onDeath: (deadInstance) => void this.#monitor.recordDeath(deadInstance, peers),
      hasExited: (other) => catchUpAndCheckExited(this.#store?.log, other),
    })
    const log = this.#openLog(directory, modes, instance, peers, abandonedSegment)
    this.#store = { instanceId: instance, log, peers }
    return this.#store
  }

  #openLog(
    directory: string,
    modes: FileModes,
    instance: string,
    peers: Peers,
    abandonedSegment: number | undefined,
  ): SegmentLog {
    try {
      const events = {
        onLineApplied: (isOwnLine: boolean): void =>
          this.#handleLogLineApplied(log, peers, instance, isOwnLine),
        onSegmentsSkipped: (): void => this.#listeners.emit({ type: 'resync' }),
      }
      const log = new SegmentLog(directory, modes, instance, this.#clock, events, abandonedSegment)
      return log
    } catch (error) {
      peers.close()
      throw error
    }
  }

  #closeStore(options?: { readonly asIfKilled: boolean }): void {
    const store = this.#store
    this.#store = undefined
    this.#announcements.stopMonitoring()
    store?.peers.close(options)
    store?.log.close()
  }

  /** Reads the log after another process has signalled that it changed. */
  #handleWakeup(): void {
    try {
      this.#store?.log.catchUp()
    } catch (error) {
      // Do not rethrow: the `resync` event makes each waiter poll, and its poll hits this error
      // again. If the directory was removed, close the store, so that no waiter stays in it.
      if (error instanceof StoreRemovedError) this.#closeStore()
      this.#listeners.emit({ type: 'resync' })
    }
  }

  /**
   * Notifies the owners of the requests that a line has affected. Local listeners are always
   * notified. Other processes are woken only by the line's writer.
   */
  #handleLogLineApplied(
    { replica }: SegmentLog,
    peers: Peers,
    instance: string,
    isOwnLine: boolean,
  ): void {
    const { table } = replica
    if (isOwnLine) {
      const owners = new Set<string>()
      const addOwner = (entry: Readonly<QueueEntry> | undefined): void => {
        if (isInstanceId(entry?.owner)) owners.add(entry.owner)
      }
      for (const entry of table.newlyGrantedEntries) {
        addOwner(entry)
        // The first waiter monitors all holders of a shared lock for crashes. Wake its process, so
        // that it also monitors the new holder.
        const queue = table.getQueue(entry.name)
        if (queue && queue.holderCount > 1) addOwner(queue.entries[queue.holderCount])
      }
      table.waitersWithNewPredecessor.forEach(addOwner)
      table.entriesToWake.forEach(addOwner)
      for (const owner of owners) peers.wake(owner)
    }
    this.#emitEvents(replica, instance)
    if (!table.hasChanged) return
    table.hasChanged = false
    this.#monitor.scheduleUpdate()
  }

  /** Emits the events for this instance's requests. Other instances derive theirs from the log. */
  #emitEvents(replica: Replica, instance: string): void {
    const { newlyGrantedEntries, entriesToWake, waitersWithNewPredecessor } = replica.table
    waitersWithNewPredecessor.length = 0
    for (const { name, fencingToken, owner } of [
      ...entriesToWake.splice(0),
      ...newlyGrantedEntries.splice(0),
    ])
      if (owner === instance) this.#listeners.emit({ type: 'request-changed', name, fencingToken })
  }
}

function findHighestFencingToken(results: readonly OpResult[]): number {
  let highest = 0
  for (const result of results) {
    if (typeof result === 'object' && 'fencingToken' in result)
      highest = Math.max(highest, result.fencingToken)
  }
  return highest
}
