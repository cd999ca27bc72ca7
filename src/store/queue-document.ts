/**
 * The queue of one lock name, stored as a single document and updated optimistically.
 *
 * Each round reads the document, applies all of this client's pending commands for the name, and
 * writes it back with compare-and-swap. After a write conflict, the round is repeated. The locking
 * rules are in `src/queue/`.
 */

import { closedError } from '../backend-kit/errors.ts'
import type { BackendEvent, Command, CommandResult, LockRequest } from '../contract.ts'
import { getErrorMessage, isProgrammingError } from '../errors/error-info.ts'
import { BackendError } from '../errors/errors.ts'
import { NOT_FOUND } from '../queue/results.ts'
import type { Runtime } from '../runtime/runtime.ts'
import type { WriteSchedule } from './codec.ts'
import {
  type AppliedCommand,
  applyCommand,
  findCancelledAcquires,
  isClaim,
  isInspect,
  isQueued,
  mustBeDurable,
  type SubmittedCommand,
} from './commands.ts'
import { ConflictBackoff } from './conflict-backoff.ts'
import { DocumentCache } from './document-cache.ts'
import { InterruptedBatchError } from './interrupted-batch-error.ts'
import type { Poller } from './poller.ts'
import type { RequestTracker } from './request-tracker.ts'
import { ResentWrites } from './resent-writes.ts'
import { StarvationGuard, mustDefer } from './starvation.ts'
import type { Store } from './store.ts'
import { isSameTable } from './table-state.ts'
import { UnconfirmedWrites } from './unconfirmed-writes.ts'
import { type MonitoredDocument, WaiterMonitor } from './waiter-monitor.ts'
import { loadTable, type WorkingCopy } from './working-copy.ts'

interface PendingCommand extends SubmittedCommand {
  readonly resolve: (result: unknown) => void
  readonly reject: (error: unknown) => void
}

/** A batch that has been applied to a working copy. Its results have not been reported yet. */
interface Round {
  readonly batch: readonly (PendingCommand & AppliedCommand)[]
  readonly commands: readonly Command[]
  readonly copy: WorkingCopy
  /** Whether the document must be written to reserve it for a starving client. */
  readonly mustReserve: boolean
}

export interface QueueDocumentOptions {
  readonly store: Store
  readonly runtime: Runtime
  readonly requests: RequestTracker
  readonly poller: Poller
  readonly mayResendWrites: boolean
  readonly emit: (event: BackendEvent) => void
}

/** Runs the rounds of one lock name, one at a time. */
export class QueueDocument implements MonitoredDocument {
  readonly name: string
  readonly #options: QueueDocumentOptions
  readonly #cache: DocumentCache
  readonly #waiters: WaiterMonitor
  readonly #starvation: StarvationGuard
  readonly #backoff: ConflictBackoff
  readonly #unconfirmed: UnconfirmedWrites
  readonly #resent: ResentWrites | undefined
  #pending: PendingCommand[] = []
  #isRunning = false
  #isClosed = false
  /** Whether another round must run, even without a pending command. */
  #isRoundRequested = false

  constructor(options: QueueDocumentOptions, name: string) {
    const { runtime } = options
    this.name = name
    this.#options = options
    this.#cache = new DocumentCache(options, name)
    this.#waiters = new WaiterMonitor(options, this, this.#cache)
    this.#starvation = new StarvationGuard(options, name)
    this.#backoff = new ConflictBackoff({
      runtime,
      cache: this.#cache,
      waiters: this.#waiters,
      starvation: this.#starvation,
    })
    this.#unconfirmed = new UnconfirmedWrites(runtime)
    this.#resent = options.mayResendWrites ? new ResentWrites(runtime) : undefined
  }

  get isInRound(): boolean {
    return this.#isRunning && !this.#backoff.isWaiting
  }

  /** Whether the object can be discarded. */
  get isEvictable(): boolean {
    if (this.#isRunning || this.#waiters.hasWaiters) return false
    return !this.#cache.isWorthKeeping && !this.#unconfirmed.isRetryExpected
  }

  /** @param origin - See `SubmittedCommand.origin`. */
  execute(command: Command, origin: object = command): Promise<unknown> {
    return new Promise((resolve, reject) => {
      this.#pending.push({ command, origin, resolve, reject })
      // This comes before the round is scheduled, so that the successor's claim can join it.
      if (command.op === 'release') this.#waiters.wakeSuccessor(command.ref.ownerToken)
      this.reviewBackoff()
      void this.#runRounds()
    })
  }

  reviewBackoff(): void {
    if (this.#backoff.isWaiting) this.#backoff.interruptFor(getCommands(this.#pending))
  }

  refresh(): Promise<unknown> {
    if (this.#isClosed) return Promise.reject(closedError(this.#options.store.kind))
    this.#cache.invalidate()
    return this.execute({ op: 'inspect', name: this.name, maxWaiters: 0 })
  }

  close(): void {
    this.#isClosed = true
    this.#backoff.interrupt()
    for (const { reject } of this.#pending.splice(0)) reject(closedError(this.#options.store.kind))
    this.#waiters.close()
  }

  async #runRounds(): Promise<void> {
    if (this.#isRunning) return
    this.#isRunning = true
    // Yield for one microtask, so that commands submitted together share one read and one write.
    await Promise.resolve()
    while (!this.#isClosed && (this.#pending.length > 0 || this.#isRoundRequested)) {
      if (this.#backoff.isDue) await this.#backoff.wait(getCommands(this.#pending))
      await this.#runRound()
    }
    this.#isRunning = false
    this.#waiters.resume()
  }

  async #runRound(): Promise<void> {
    const batch = this.#pending.splice(0)
    this.#isRoundRequested = false
    this.#waiters.handleRoundStart()
    try {
      let copy = this.#cache.beginWriteWithoutRead(getCommands(batch))
      if (!copy) {
        copy = await this.#read(batch)
        if (this.#mustReadAgain(copy)) copy = await this.#read(batch)
        copy = this.#addLateClaims(batch, copy)
      }
      await this.#applyAndCommit(batch, copy)
    } catch (error) {
      if (error instanceof InterruptedBatchError) return this.#requeue(batch)
      // The commands may or may not have been applied, so retrying is up to their callers. A failed
      // poll is retried by the poll timer.
      this.#waiters.recordFailure()
      const storeError = toStoreError(this.#options.store.kind, error)
      for (const { command, reject } of batch)
        reject(this.#unconfirmed.recordFailure(command, storeError))
    }
  }

  async #read(
    batch: readonly PendingCommand[],
    options = { isConsistent: false },
  ): Promise<WorkingCopy> {
    const copy = await this.#cache.read(getCommands(batch), options)
    const { roundTripMs, isSoleWriter } = this.#cache.lastRead
    this.#starvation.recordRead(roundTripMs, isSoleWriter ? undefined : copy.base.schedule)
    return copy
  }

  /**
   * Whether a read was too late to be the base of a write. A write takes effect at the time of its
   * read, so a waiter that it promotes would have that much less time to claim the lock.
   */
  #mustReadAgain({ table }: WorkingCopy): boolean {
    return this.#cache.lastRead.isLate && table.entryCount > 1 && !this.#isClosed
  }

  /**
   * Moves the claims that arrived during a read into its batch, because a distant client may have
   * no time for another round. Their leases start at the read, which is before they were sent, so
   * the reported TTLs must be shorter by that much.
   */
  #addLateClaims(batch: PendingCommand[], copy: WorkingCopy): WorkingCopy {
    const claims: PendingCommand[] = []
    for (const pending of this.#pending) {
      const { command } = pending
      // A claim may overtake only commands that it commutes with.
      if (command.op !== 'renew' && command.op !== 'acquire') break
      if (isClaim(command, copy.table)) claims.push(pending)
    }
    if (claims.length === 0) return copy
    this.#pending = this.#pending.filter((each) => !claims.includes(each))
    batch.push(...claims)
    const toleranceMs = this.#options.runtime.monotonicMs() - this.#cache.lastRead.sentAt
    return { ...copy, toleranceMs }
  }

  #applyAndCommit(pending: readonly PendingCommand[], copy: WorkingCopy): Promise<void> {
    const commands = getCommands(pending)
    // Pruning has promoted waiters that a try would presume dead. A round of inspections must
    // neither report nor store that.
    const target = commands.every(isInspect) ? { ...copy, table: loadTable(copy.base) } : copy
    // A request whose caller has given up would make a free lock look busy to the next ones.
    const cancelled = findCancelledAcquires([...pending, ...this.#pending])
    const batch = pending.map(({ command, origin, resolve, reject }) => ({
      command,
      origin,
      resolve,
      reject,
      result:
        command.op === 'acquire' && cancelled.has(command)
          ? this.#skipCancelled(command.request, target)
          : this.#apply(command, target),
    }))
    const mustReserve =
      this.#starvation.getRequestedMs(copy.base.schedule, copy.now.monotonicMs) > 0
    if (mustReserve) this.#starvation.renewStarvingWaiters(copy.table, copy.now)
    const round = { batch, commands, copy, mustReserve }
    return this.#needsWrite(round) ? this.#commitByWrite(round) : this.#commitReadOnly(round)
  }

  /** A cancelled acquire has no `waiting` result, but the other callers still need the answer. */
  #skipCancelled({ weight }: LockRequest, { table, source }: WorkingCopy): typeof NOT_FOUND {
    const { entries = [], capacity = Infinity } = table.getQueue(this.name) ?? {}
    const totalWeight = entries.reduce((sum, entry) => sum + entry.weight, weight)
    if (source !== 'cache' && totalWeight > capacity)
      this.#options.emit({ type: 'contention', name: this.name, mustWait: true })
    return NOT_FOUND
  }

  #apply(command: Command, copy: WorkingCopy): CommandResult<Command> {
    const result = applyCommand(command, copy, this.#options.store.maxClockSkewMs ?? 0)
    if (this.#resent?.hasRemovedRequest(command, copy)) return true
    return this.#unconfirmed.hasRemovedRequest(command) || result
  }

  #needsWrite({ batch, commands, copy, mustReserve }: Round): boolean {
    if (mustReserve || this.#unconfirmed.mustFence(commands, copy)) return true
    if (batch.some(mustBeDurable) || this.#starvation.mustEndMarker(commands)) return true
    if (commands.every(isInspect)) return false
    return !isSameTable(copy.base.table, copy.table.dump())
  }

  /**
   * Ends a round that needs no write. Only a successful write would prove that the copy was
   * current, so no result may come from the cache, and a final one needs a consistent read.
   */
  async #commitReadOnly({ batch, copy }: Round): Promise<void> {
    if (copy.source !== 'consistent-read' && batch.some((each) => this.#isFinal(each))) {
      if (this.#isClosed) return this.#requeue(batch)
      return this.#applyAndCommit(batch, await this.#read(batch, { isConsistent: true }))
    }
    this.#backoff.reset()
    if (copy.source === 'cache') this.#requeue(batch)
    else this.#reportResults(batch, copy)
  }

  /** Whether the caller acts on a result that changed nothing, instead of polling again. */
  #isFinal({ command, result }: AppliedCommand): boolean {
    if (command.op === 'inspect') return command.linearizable === true
    // Only a known waiter polls. To a holder, `waiting` means that its lease is lost.
    const isWaiting = isQueued(result) && result.status === 'waiting'
    return !isWaiting || !this.#waiters.isWaiting(result.fencingToken)
  }

  /** Ends a round by writing its working copy, unless another client has a reservation. */
  async #commitByWrite({ batch, commands, copy, mustReserve }: Round): Promise<void> {
    // If the document is gone, the store has deleted it, and no other client has written it.
    const hasOtherWriter = !this.#cache.lastRead.isSoleWriter && copy.version !== ''
    if (this.#backoff.conflictCount > 0 && hasOtherWriter) this.#emitContention(copy)
    const nowMs = copy.now.monotonicMs
    // In a write from the cache, `nowMs` is an estimate that can be a round trip ahead.
    const earliestMs = Math.max(copy.now.wallMs, this.#cache.lastRead.storeTimeMs)
    const isStarving = this.#starvation.isStarving(this.#backoff.conflictCount, nowMs, batch)
    if (isStarving) {
      void this.#starvation.requestReservation(earliestMs, batch)
    } else if (mustDefer(commands, copy.base.schedule, nowMs)) {
      this.#backoff.recordDeferral()
      this.#emitContention(copy)
      return this.#requeue(batch)
    }
    const isFromCache = copy.source === 'cache'
    const { schedule, mustCheck } = this.#starvation.createSchedule(copy.base.schedule, {
      nowMs,
      earliestMs,
      requestCount: copy.table.entryCount,
      isStarving,
      isStreak: isFromCache && this.#cache.lastRead.isSoleWriter,
    })
    const next = this.#resent?.recordWrite(batch, copy) ?? copy
    const isWritten = await this.#cache.write(next, schedule).catch((error: unknown) => {
      this.#unconfirmed.recordWriteError(error, batch, copy)
      throw error
    })
    if (!isWritten) {
      // A stale cache is no sign of contention.
      if (!isFromCache) this.#backoff.recordConflict()
      this.#isRoundRequested ||= mustReserve
      return this.#requeue(batch)
    }
    this.#backoff.reset()
    this.#starvation.recordWrite()
    if (mustCheck) void this.#checkForStarvingClient(schedule)
    this.#reportResults(batch, copy)
  }

  /** Runs in the background, and starts a round if the document needs a reservation. */
  async #checkForStarvingClient(schedule: WriteSchedule): Promise<void> {
    if (!(await this.#starvation.checkForMarker(schedule))) return
    this.#isRoundRequested = true
    void this.#runRounds()
  }

  #reportResults(batch: Round['batch'], { table }: WorkingCopy): void {
    for (const applied of batch) {
      const { result, resolve, reject } = applied
      if (isQueued(result)) {
        if (result.status === 'held') this.#cache.recordLease(result.ttlMs)
        this.#waiters.recordResult(result)
      }
      if (this.#unconfirmed.takeAmbiguity(applied)) {
        const message = `${this.#options.store.kind}: the write of a release was not confirmed`
        reject(new BackendError('UNAVAILABLE', message))
      } else {
        resolve(result)
      }
    }
    this.#waiters.handleTable(table)
  }

  /** Retries commands together with any that have arrived since. */
  #requeue(batch: readonly PendingCommand[]): void {
    this.#pending.unshift(...batch)
    if (this.#isClosed) this.close()
  }

  /**
   * Reports that another client's write delays this round. That is an answer to the callers only if
   * the lock has no room for all who want it: readers and permits also conflict on a free lock.
   *
   * @param copy - The document, with the commands of the round applied.
   */
  #emitContention({ table }: WorkingCopy): void {
    const { entries = [], holderCount = 0, capacity } = table.getQueue(this.name) ?? {}
    const hasWaiter = entries.length > holderCount
    // An exclusive request leaves no room for the other writer.
    const mustWait = hasWaiter || entries.some(({ weight }) => weight === capacity)
    this.#options.emit({ type: 'contention', name: this.name, mustWait })
  }
}

function getCommands(batch: readonly PendingCommand[]): Command[] {
  return batch.map(({ command }) => command)
}

function toStoreError(kind: string, cause: unknown): BackendError {
  if (cause instanceof BackendError) return cause
  const code = isProgrammingError(cause) ? 'UNKNOWN' : 'UNAVAILABLE'
  return new BackendError(code, `${kind}: ${getErrorMessage(cause)}`, { cause })
}
