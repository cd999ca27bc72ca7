/**
 * The in-process backend: a lock table and a clock. It is the reference implementation of the
 * backend contract, and the best one to read first.
 */

import { closedError } from '../../backend-kit/errors.ts'
import { Listeners } from '../../backend-kit/listeners.ts'
import { Watchers } from '../../backend-kit/watchers.ts'
import type {
  Backend,
  Command,
  Diagnostic,
  BackendEvent,
  CommandResult,
  QueueSnapshot,
} from '../../contract.ts'
import type { ClockReading } from '../../queue/expiry.ts'
import { LockTable } from '../../queue/lock-table.ts'
import { type Clocks, realRuntime } from '../../runtime/runtime.ts'

/** The backend behind `memoryBackend`. Simulations subclass it to control its clock. */
export class MemoryBackend implements Backend {
  readonly kind: string = 'memory'
  /** On simulated time that stands still, `forceRelease` and `close()` would never resolve. */
  readonly policy: Backend['policy'] = { timeToStopMs: 0 }

  protected readonly table: LockTable = new LockTable()
  readonly #clocks: Clocks
  readonly #listeners = new Listeners()
  readonly #watchers = new Watchers()
  #isClosed = false

  constructor(clocks: Clocks = realRuntime) {
    this.#clocks = clocks
  }

  execute<C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] {
    return commands.map((command) => this.#executeOne(command) as Promise<CommandResult<C>>)
  }

  subscribe(listener: (event: BackendEvent) => void): () => void {
    return this.#listeners.add(listener)
  }

  watch(name: string, listener: () => void): () => void {
    return this.#watchers.add(name, listener)
  }

  announce(name: string): void {
    this.#watchers.notify(name)
  }

  async *list(prefixes: readonly string[], maxWaiters?: number): AsyncGenerator<QueueSnapshot[]> {
    this.#assertOpen()
    yield this.table.list(prefixes, this.now(), maxWaiters)
  }

  async diagnose(): Promise<readonly Diagnostic[]> {
    return [
      { severity: 'ok', check: 'scope', message: 'memory: locks apply only within this process' },
    ]
  }

  async close(): Promise<void> {
    this.#isClosed = true
    this.#listeners.clear()
    this.#watchers.clear()
  }

  protected apply(command: Command, now: ClockReading): unknown {
    if (command.op === 'inspect') return this.table.inspect(command.name, now, command)
    return this.table.apply(command, now)
  }

  async #executeOne(command: Command): Promise<unknown> {
    this.#assertOpen()
    const now = this.now()
    const result = this.apply(command, now)
    this.#emitEvents(command)
    return result
  }

  #emitEvents(command: Command): void {
    const { newlyGrantedEntries, entriesToWake, waitersWithNewPredecessor } = this.table
    waitersWithNewPredecessor.length = 0
    for (const { name, fencingToken } of entriesToWake.splice(0))
      this.#listeners.emit({ type: 'request-changed', name, fencingToken })
    for (const { name, fencingToken, ownerToken } of newlyGrantedEntries.splice(0)) {
      // A request that is granted immediately needs no event: its `acquire` result reports the
      // grant.
      if (isAcquireBy(command, ownerToken)) continue
      this.#listeners.emit({ type: 'request-changed', name, fencingToken })
    }
  }

  protected now(): ClockReading {
    return { monotonicMs: this.#clocks.monotonicMs(), wallMs: this.#clocks.wallMs() }
  }

  #assertOpen(): void {
    if (this.#isClosed) throw closedError('memory')
  }
}

function isAcquireBy(command: Command, ownerToken: string): boolean {
  return command.op === 'acquire' && command.request.ownerToken === ownerToken
}
