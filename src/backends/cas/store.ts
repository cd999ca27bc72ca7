/** Everything that the register needs from a store. All rules of locks are in `src/backends/engine/lock-table.ts`. */
import type { Diagnostic } from '../../contract.ts'

/** Clocks of healthy machines differ by less. */
export const MAX_CLOCK_SKEW_MS = 1000

/** A document, as the store has it now. */
export interface ReadResult {
  /** A new one after each write, and never one that was used before. `''`: there is no document. */
  readonly version: string
  readonly value: string
  /** What the store's clock showed when it answered, in milliseconds since 1970. Leases expire by this clock. */
  readonly nowMs: number
}

/** A document that takes the place of an older one. */
export interface WriteRequest {
  readonly name: string
  /** The version that it replaces. `''`: there was no document. */
  readonly expectedVersion: string
  /** The new version: random text that nobody has used before. */
  readonly version: string
  readonly value: string
  /** Who holds, and who is next. Waiters don't have to be told about a write that does not change this, such as a renewal. */
  readonly holders: string
  /** All entries of the document end within this time, if nobody writes it again. A day later, the store may delete it. */
  readonly ttlMs: number
  /**
   * The store must refuse the write if its own clock is past this time, in milliseconds since 1970.
   * Set only if the store has {@link Store.checksDeadline}, and only together with `replaces`.
   */
  readonly deadlineAt?: number | undefined
}

/** A store has documents by name. A name has at most 1,037 bytes. */
export interface Store {
  /** The name of the store in messages. */
  readonly kind: string
  /**
   * Processes may read different clocks: behind several routers, or because the store has none, and `nowMs` is `Date.now()`. This is how much they
   * can differ. All leases last that much longer than their holders think, a second at most. Default 0: there is one clock.
   */
  readonly maxClockSkewMs?: number
  /**
   * Whether `write` checks {@link WriteRequest.deadlineAt} in the same atomic step as the version. The
   * client may then skip the read before a write, which halves the requests of an uncontended lock.
   *
   * @defaultValue `false`: every write follows a read
   */
  readonly checksDeadline?: boolean
  read(name: string): Promise<ReadResult>
  /**
   * Writes the document if nobody has written it since it had the version `replaces`. Resolves once the store can no longer lose it.
   *
   * @returns whether it was written. An error means that nobody knows
   */
  compareAndSet(change: WriteRequest): Promise<boolean>
  /** The `holders` of the last write; `''`: there is no document. Without this method, a waiting process reads the whole document instead. */
  readSummary?(name: string): Promise<string>
  /** The next names that begin with `prefix` and come after `after`, sorted by their bytes. The last page is empty. */
  list(prefix: string, after: string): Promise<readonly string[]>
  /**
   * Calls `changed` when the watch has begun, and after each write with other `holders`, until the returned function is called. If it passes those
   * `holders`, most waiters need no other request. Without this method, a waiting process reads the document up to 50 times a second. A store may
   * delete the method when it fails for good.
   */
  watch?(name: string, changed: (holders?: string) => void): () => void
  /** Calls `hear` when a connection has ended. The store may come back without its data, so holders ask at once. */
  onDisconnect?(hear: () => void): void
  /**
   * A request got no answer. Requests on their way reject, and later ones use new connections. Without this method, a connection that a
   * firewall has dropped uses up all the time that the caller has.
   */
  reconnect?(): void
  /** Says what people should know before they trust this store. */
  diagnose?(): Promise<readonly Diagnostic[]>
  close(): Promise<void>
}
