/**
 * Notices that a primary was restarted or promoted, and reports it for the lock delay. The evidence:
 *
 * - A shard that this client knows has a new run ID.
 * - The server has a second replication ID, which it got when it stopped following its primary.
 * - The server has just loaded data from its disk.
 * - Another client has stored a marker for this server.
 *
 * `INFO` does not tell since when clients can reach a server. So the first client with evidence
 * stores the time in the marker, as `RUN_ID:SECOND_REPLICATION_ID UNIX_MS`. Without evidence, nothing
 * is stored. The time 0 records that the delay has ended: see `marker-age.ts`.
 */

import { isPossibleMarkerAge } from '../../../backend-kit/marker-age.ts'
import { LOCK_DELAY_MS, MAX_PENDING_EVIDENCE_MS, type NewServerEvent } from '../../../contract.ts'
import { getErrorMessage } from '../../../errors/error-info.ts'
import { type Runtime, sleepDespiteFakeTimers } from '../../../runtime/runtime.ts'
import { onAbort } from '../../../util/abort.ts'
import { isErrorReply } from '../errors.ts'
import { getField, isReplica, type ServerInfo, type Shard } from './server-info.ts'

/**
 * A new client cannot tell a server's first start from a restart without data. So it looks again
 * after this time, in which a holder reconnects and stores the marker. Holders try every 250 ms.
 */
const SECOND_LOOK_MS = 0.9 * MAX_PENDING_EVIDENCE_MS
/** The uptime up to which it does that. `INFO` counts whole seconds, so 1 may be only a moment. */
const MAX_YOUNG_SECONDS = 1
/** A cluster node refuses commands for this long after its start. */
const CLUSTER_START_SECONDS = 2
/** The uptime up to which loaded data is evidence. */
const MAX_LOADED_SECONDS = 60
/** These uptimes leave out the time that a slow disk may have taken to load the data. */
const MIN_LOADED_BYTES_PER_SECOND = 10_000_000
/** A request that fails after this long has hung. The client resets no connection sooner. */
const MIN_HANG_MS = 200

interface KnownServer {
  /** The key and the node through which this client has last reached the server. */
  readonly key: string
  readonly address: string | undefined
  /** When it did, on the monotonic clock. */
  readonly seenAt: number
  /** The marker of the last restart or promotion that this client has handled. */
  readonly marker: string | undefined
}

/** Receives the event, and the address of the cluster node that it is about. */
type Report = (event: Omit<NewServerEvent, 'type' | 'serves'>, address: string | undefined) => void

export class NewServerDetector {
  readonly #runtime: Runtime
  readonly #report: Report
  /** The primaries that this client has used, by run ID. */
  readonly #servers = new Map<string, KnownServer>()

  #sawLoadingAt = -Infinity

  constructor(runtime: Runtime, report: Report) {
    this.#runtime = runtime
    this.#report = report
  }

  /** Notes a server that is loading. `INFO` does not show that later for an AOF, or before Redis 7. */
  recordFailedConnection(error: unknown): void {
    if (/\bLOADING\b/.test(getErrorMessage(error))) this.#sawLoadingAt = this.#runtime.monotonicMs()
  }

  /**
   * Reports the server if it is new. That takes further round trips only once for each server. No
   * state changes before they end, so the checks of other connections come to the same result.
   *
   * @param closing - Aborts when the shard's connection is closed.
   */
  async examine(shard: Shard, info: ServerInfo, closing: AbortSignal): Promise<void> {
    const runId = getField(info, 'run_id')
    if (runId === undefined || isReplica(info)) return
    // Redis forgets this ID with its backlog. A marker of the same run then still applies.
    const promotionId = getPromotionId(info)
    const prefix = promotionId ? `${runId}:${promotionId} ` : `${runId}:`
    const stored = info.marker.startsWith(prefix) ? info.marker : undefined
    const before = this.#servers.get(runId)
    if (before?.marker?.startsWith(prefix)) {
      // A deleted marker would delay the next new client. If this fails, the next check repeats it.
      if (!stored) shard.mark(before.marker, prefix).catch(() => {})
      else if (hasEnded(before.marker) && !hasEnded(stored))
        shard.mark(before.marker, before.marker).catch(() => {})
      return this.#remember(runId, shard, before.marker)
    }

    const predecessors = before ? [] : await this.#findPredecessors(shard, info)
    const isWitness = before ? promotionId !== '' : predecessors.length > 0
    const storedAgeMs = stored ? this.#getAgeMs(stored, info, [runId, ...predecessors]) : undefined
    const isMisdated = stored !== undefined && storedAgeMs === undefined
    const hasEvidence =
      isMisdated || isWitness || promotionId !== '' || this.#hasJustLoadedData(info)
    const ownMarker = hasEvidence ? `${runId}:${promotionId} ${info.nowMs}` : undefined
    let shared = stored
    // A witness always asks, because `info` may be a late reply of a server that is gone by now.
    // If the server refuses the marker, only a client that has seen the change knows that it is recent.
    if (ownMarker && (isWitness || storedAgeMs === undefined))
      shared = await shard
        .mark(ownMarker, isMisdated ? ownMarker : prefix)
        .catch((error: unknown) => {
          if (!isErrorReply(error)) throw error
          return shared
        })
    closing.throwIfAborted()

    const current = this.#servers.get(runId)
    if (current?.marker?.startsWith(prefix)) return
    for (const each of predecessors) this.#servers.delete(each)
    this.#remember(runId, shard, shared ?? ownMarker)
    const marker = shared ?? (isWitness ? ownMarker : undefined)
    if (marker) {
      // A marker that `info` did not show has only just been written.
      const newAgeMs = hasEnded(marker) ? LOCK_DELAY_MS : 0
      const ageMs = marker === stored ? (storedAgeMs ?? 0) : newAgeMs
      if (ageMs < LOCK_DELAY_MS) void this.#recordEnd({ runId, marker, ageMs }, shard, closing)
      this.#report({ ageMs }, shard.address)
    } else if (!current && !hasEvidence && isYoung(info, shard)) {
      const pendingEvidence = sleepDespiteFakeTimers(this.#runtime, SECOND_LOOK_MS).then(() =>
        this.#lookAgain(shard, closing),
      )
      this.#report({ ageMs: 0, pendingEvidence }, shard.address)
    }
  }

  /**
   * Returns the age of a stored marker, or `undefined` if its date is impossible.
   *
   * @param runIds - The servers that this client may have seen without the marker.
   */
  #getAgeMs(marker: string, { nowMs }: ServerInfo, runIds: string[]): number | undefined {
    const ageMs = nowMs - getMarkedAt(marker)
    const seenAt = Math.max(...runIds.map((each) => this.#servers.get(each)?.seenAt ?? -Infinity))
    const isPossible = isPossibleMarkerAge(ageMs, this.#runtime.monotonicMs() - seenAt)
    return hasEnded(marker) || isPossible ? ageMs : undefined
  }

  /** Waits out the delay. The next check stores its end, if it still finds the same server. */
  async #recordEnd(
    { runId, marker, ageMs }: { runId: string; marker: string; ageMs: number },
    shard: Shard,
    closing: AbortSignal,
  ): Promise<void> {
    await sleepDespiteFakeTimers(this.#runtime, LOCK_DELAY_MS - ageMs)
    const server = this.#servers.get(runId)
    if (server?.marker !== marker) return
    this.#servers.set(runId, { ...server, marker: marker.replace(/ .*/, ' 0') })
    await this.#lookAgain(shard, closing)
  }

  #remember(runId: string, { key, address }: Shard, marker: string | undefined): void {
    this.#servers.set(runId, { key, address, seenAt: this.#runtime.monotonicMs(), marker })
  }

  #hasJustLoadedData(info: ServerInfo): boolean {
    const sinceLoadingMs = this.#runtime.monotonicMs() - this.#sawLoadingAt
    const uptimeSeconds = getUptimeSeconds(info)
    // A negative uptime only shows that the clock was set back, so the start may be recent.
    const runSeconds = uptimeSeconds < 0 ? MAX_LOADED_SECONDS : uptimeSeconds + 1
    const hasLoaded =
      Number(getField(info, 'rdb_last_load_keys_loaded')) > 0 || sinceLoadingMs < runSeconds * 1000
    return hasLoaded && uptimeSeconds < MAX_LOADED_SECONDS + getMaxLoadSeconds(info)
  }

  /** Returns the run IDs of the known servers that an unknown one has replaced. */
  async #findPredecessors(shard: Shard, info: ServerInfo): Promise<string[]> {
    const known = [...this.#servers]
    const isReplaced = await Promise.all(
      known.map(async ([runId, server]) =>
        shard.address === undefined
          ? this.#isSameShard(runId, server, shard, info)
          : this.#isSameNode(server, shard, info),
      ),
    )
    return known.filter((_, index) => isReplaced[index]).map(([runId]) => runId)
  }

  /** A proxy may have sent this key to another shard, so the question is where the known key leads. */
  async #isSameShard(
    runId: string,
    { key }: KnownServer,
    shard: Shard,
    info: ServerInfo,
  ): Promise<boolean> {
    if (key === shard.key) return true
    const askedAt = this.#runtime.monotonicMs()
    try {
      return getField(await shard.withKey(key).readInfo(), 'run_id') === getField(info, 'run_id')
    } catch (error) {
      if (isErrorReply(error)) return false
      // A shard that hangs blocks a proxy's whole connection, so the next one does not ask it.
      if (this.#runtime.monotonicMs() - askedAt >= MIN_HANG_MS) this.#servers.delete(runId)
      throw error
    }
  }

  /** A node may return at another address. One that has only received slots is older than that. */
  #isSameNode({ key, address, seenAt }: KnownServer, shard: Shard, info: ServerInfo): boolean {
    if (address === shard.address) return true
    const hasLeft = !shard.connection.getAddresses?.().includes(address ?? '')
    const isYounger = (getUptimeSeconds(info) - 1) * 1000 < this.#runtime.monotonicMs() - seenAt
    return hasLeft && isYounger && shard.withKey(key).address === shard.address
  }

  async #lookAgain(shard: Shard, closing: AbortSignal): Promise<void> {
    if (closing.aborted) return
    // After a failure, the next connection is examined. A driver may never settle a closed request.
    const { promise, resolve } = Promise.withResolvers<void>()
    const removeListener = onAbort(closing, resolve)
    shard
      .readInfo()
      .then((info) => this.examine(shard, info, closing))
      .then(resolve, () => resolve())
    await promise
    removeListener()
  }
}

/** Returns an empty string if the server was never promoted, or has forgotten it. */
function getPromotionId(info: ServerInfo): string {
  return getField(info, 'master_replid2')?.replace(/^0+$/, '') ?? ''
}

function getUptimeSeconds(info: ServerInfo): number {
  return Number(getField(info, 'uptime_in_seconds'))
}

function isYoung(info: ServerInfo, { address }: Shard): boolean {
  // The uptime is negative after the server's clock was set back.
  const uptimeSeconds = Math.abs(getUptimeSeconds(info))
  const startSeconds = getMaxLoadSeconds(info) + (address ? CLUSTER_START_SECONDS : 0)
  return uptimeSeconds <= MAX_YOUNG_SECONDS + startSeconds
}

function getMaxLoadSeconds(info: ServerInfo): number {
  const sizes = ['used_memory', 'aof_current_size'].map((name) => Number(getField(info, name) ?? 0))
  return Math.max(...sizes) / MIN_LOADED_BYTES_PER_SECOND
}

function getMarkedAt(marker: string): number {
  return Number(marker.split(' ')[1]) || 0
}

/** Whether a marker records the end of its delay. A damaged one counts as that too. */
function hasEnded(marker: string): boolean {
  return getMarkedAt(marker) === 0
}
