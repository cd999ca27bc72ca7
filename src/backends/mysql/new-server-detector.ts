/**
 * Detects a promotion, and a restart that can lose commits (safety rule 6).
 *
 * A marker row names the server that grants the locks, and replicates with them. Every read returns
 * the marker and the server that answers. If the two differ, that server is new. Every write is
 * conditional on a server that a read has shown, because a proxy can switch servers at any time.
 */

import { isPossibleMarkerAge } from '../../backend-kit/marker-age.ts'
import { createSerialExecutor } from '../../backend-kit/serial-executor.ts'
import { LOCK_DELAY_MS, type NewServerEvent } from '../../contract.ts'
import { realRuntime, sleepDespiteFakeTimers } from '../../runtime/runtime.ts'
import { type ServerRow, STARTED_AFTER_SQL, toMarkerWrite } from './statements.ts'
import type { Query } from './table.ts'
import type { Topology } from './topology.ts'

interface Identity {
  /** The `server_id`, or the name of a cluster, whose nodes all have every grant. */
  readonly server: string
  /** The server's start, in seconds since the epoch, or 0 if a restart cannot lose a commit. */
  readonly run: number
}

interface Marker extends Identity {
  /**
   * When a client first saw the server in this role, by its clock, or 0 for the first server. It
   * orders the markers, so it increases even if that clock is behind.
   */
  readonly seenAt: number
  /**
   * When the delay began, if not at `seenAt`, or 0 once it has ended: see `marker-age.ts`. An older
   * client removes this field. Restoring it would make the two rewrite the marker in turns.
   */
  readonly delayedAt: number | undefined
}

export interface NewServerDetectorDeps {
  /** The result of `formatTable`. */
  readonly table: string
  readonly query: Query
  /** Reads from the server that stores the marker. Rejects if that server is read-only. */
  readServer(): Promise<ServerRow>
  readTopology(): Promise<Topology | undefined>
  emit(event: NewServerEvent): void
}

export class NewServerDetector {
  readonly #deps: NewServerDetectorDeps
  readonly #serialize = createSerialExecutor()
  /** The markers that need no further check, by `ServerRow.server`. Each shard has an entry. */
  readonly #checked = new Map<string, string | null | undefined>()
  #topology: Topology | undefined
  /** What the marker must say. A replica that lags, or a crash, can bring back an older one. */
  #expected: Marker | undefined
  #unsaved: { readonly text: string; readonly replaces: string | null } | undefined
  #saving: Promise<unknown> | undefined
  /** Whether this client writes locks. Others must not write either: they may be on a replica. */
  #isWriter = false
  /** When a read last showed a known marker, on the monotonic clock. */
  #confirmedAt = -Infinity
  /** The last delay of this client, until the client has recorded its end. */
  #delay: { hasEnded: boolean } | undefined

  constructor(deps: NewServerDetectorDeps) {
    this.#deps = deps
  }

  /**
   * The values of `ServerRow.server` that may apply a write, or `undefined` for any: a cluster or a
   * sharding proxy may send a write to another server than its read.
   */
  get allowedServers(): string[] | undefined {
    if (!this.#topology?.isUnsharded || this.#topology.clusterName) return undefined
    return [...this.#checked.keys()]
  }

  /** Notes a read, and returns whether it needs no {@link check}. */
  confirm({ server, marker }: ServerRow): boolean {
    if (this.#checked.get(server) !== marker) return false
    this.#confirmedAt = realRuntime.monotonicMs()
    return true
  }

  /** Repeats the checks, because two servers behind one address may have looked like two shards. */
  handleDisconnect(): void {
    for (const server of this.#checked.keys()) this.#checked.set(server, undefined)
  }

  /**
   * Emits an event if a read has come from a new server.
   *
   * @param row - The reply of a writable server.
   * @param initialTopology - What the client found when it first connected.
   */
  check(row: ServerRow, initialTopology: Topology | undefined): Promise<void> {
    return this.#serialize(async () => {
      if (this.confirm(row)) return
      if (this.#checked.size === 0) this.#topology = initialTopology
      else if (!this.#checked.has(row.server) || !this.#isAsExpected(row))
        this.#topology = await this.#deps.readTopology()
      // Another shard has another ID, so only the server that stores the marker gives evidence.
      // Without the topology, a node of a cluster would look like a promoted replica.
      if (this.#topology)
        await this.#compare(this.#isAsExpected(row) ? row : await this.#deps.readServer())
      this.#checked.set(row.server, row.marker)
      this.#confirmedAt = realRuntime.monotonicMs()
      // A holder must learn of its loss even while writes wait for a semi-synchronous replica.
      if (this.#isWriter) void this.saveMarker()
    })
  }

  /** Updates the marker if necessary. Called before each write of a lock, and never rejects. */
  saveMarker(): Promise<unknown> | undefined {
    this.#isWriter = true
    if (this.#delay?.hasEnded && this.#expected) {
      const stored = this.#unsaved ? this.#unsaved.replaces : JSON.stringify(this.#expected)
      this.#expect({ ...this.#expected, delayedAt: 0 }, stored)
      this.#delay = undefined
    }
    if (!this.#unsaved) return this.#saving
    const statement = toMarkerWrite(this.#deps.table, this.#unsaved)
    this.#unsaved = undefined
    this.#saving = this.#deps
      .query(...statement)
      // The old marker then delays the next client too, which writes it again.
      .catch(() => {})
      .finally(() => (this.#saving = undefined))
    return this.#saving
  }

  #identify(row: ServerRow): Identity {
    const clusterName = this.#topology?.clusterName
    if (clusterName) return { server: `cluster ${encodeURIComponent(clusterName)}`, run: 0 }
    const [server = '', run] = row.server.split('/')
    return { server, run: Number(run) }
  }

  #isAsExpected(row: ServerRow): boolean {
    const marker = parseMarker(row.marker)
    if (!marker || !isSameRun(marker, this.#identify(row))) return false
    return this.#getLatest(marker).every((each) => isSameRun(each, marker))
  }

  /** Returns the later one of the stored and the expected marker, or both in a tie. */
  #getLatest(stored: Marker | undefined): Marker[] {
    const markers = [stored, this.#expected].filter((marker) => marker !== undefined)
    return markers.filter(({ seenAt }) => markers.every((other) => other.seenAt <= seenAt))
  }

  async #compare(row: ServerRow): Promise<void> {
    const identity = this.#identify(row)
    const latest = this.#getLatest(parseMarker(row.marker))
    const nowMs = Math.floor(Number(row.now))
    let marker = { ...identity, seenAt: latest[0]?.seenAt ?? 0, delayedAt: latest[0]?.delayedAt }
    for (const each of latest)
      if (await this.#hasReplaced(identity, each)) marker = createNextMarker(identity, each, nowMs)

    const previous = this.#expected
    if (previous && !isLaterEvent(marker, previous)) return this.#expect(marker, row.marker)
    const storedAgeMs = this.#getAgeMs(marker, nowMs)
    this.#expect(storedAgeMs === undefined ? { ...marker, delayedAt: nowMs } : marker, row.marker)
    const ageMs = storedAgeMs ?? 0
    this.#delay = ageMs < LOCK_DELAY_MS ? startDelay(ageMs) : undefined
    if (previous || this.#delay) {
      this.#checked.clear()
      this.#deps.emit({ type: 'new-server', ageMs })
    }
  }

  #expect(marker: Marker, stored: string | null): void {
    const text = JSON.stringify(marker)
    this.#expected = marker
    this.#unsaved = text === stored ? undefined : { text, replaces: stored }
  }

  /** Returns `undefined` if the marker's date is impossible. */
  #getAgeMs({ seenAt, delayedAt = seenAt }: Marker, nowMs: number): number | undefined {
    const ageMs = nowMs - delayedAt
    const sinceUnmarkedMs = this.#expected
      ? realRuntime.monotonicMs() - this.#confirmedAt
      : Infinity
    return delayedAt === 0 || isPossibleMarkerAge(ageMs, sinceUnmarkedMs) ? ageMs : undefined
  }

  async #hasReplaced({ server, run }: Identity, marker: Marker): Promise<boolean> {
    if (server !== marker.server) return true
    if (run === marker.run || marker.run === 0) return false
    // Only a restart lowers the run, after the clock was set back.
    if (run !== 0 && run < marker.run) return true
    // The run also changes with the settings, and after 16 million calls of UUID_SHORT().
    return (await this.#deps.query(STARTED_AFTER_SQL, [marker.run])).length > 0
  }
}

/** On a clock that is behind, the step is so large that {@link isLaterEvent} sees a failback. */
function createNextMarker(identity: Identity, previous: Marker, nowMs: number): Marker {
  if (nowMs > previous.seenAt) return { ...identity, seenAt: nowMs, delayedAt: undefined }
  return { ...identity, seenAt: previous.seenAt + LOCK_DELAY_MS, delayedAt: nowMs }
}

function startDelay(ageMs: number): { hasEnded: boolean } {
  const delay = { hasEnded: false }
  void sleepDespiteFakeTimers(realRuntime, LOCK_DELAY_MS - ageMs).then(
    () => (delay.hasEnded = true),
  )
  return delay
}

function isSameRun(left: Identity, right: Identity): boolean {
  return left.server === right.server && left.run === right.run
}

/** Clients that find a new server together note slightly different times for the same event. */
function isLaterEvent(marker: Marker, previous: Marker): boolean {
  return marker.seenAt - previous.seenAt > (isSameRun(marker, previous) ? LOCK_DELAY_MS : 0)
}

function parseMarker(text: string | null): Marker | undefined {
  try {
    const { server, run, seenAt, delayedAt } = JSON.parse(text ?? '') as Marker
    if (typeof server === 'string' && [run, seenAt, delayedAt ?? 0].every(Number.isSafeInteger))
      return { server, run, seenAt, delayedAt }
  } catch {
    // A damaged marker is no evidence, and is replaced like a missing one.
  }
  return undefined
}
