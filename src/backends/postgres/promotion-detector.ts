/**
 * Detects that the server is a promoted standby, which may lack the newest grants. A restart needs
 * no detection, because a grant commits synchronously.
 *
 * Each promotion starts a new timeline, but the server does not tell when. So the first client that
 * commits on a timeline takes a lock with its name, the marker, whose age the other clients read. An
 * earlier marker would start the delay too soon: while commits wait for a synchronous standby, so do
 * the renewals that tell holders of their loss. A second lock records that the delay has ended: see
 * `marker-age.ts`.
 *
 * The checks are extra columns of the client's own statements. They cost no round trip, and describe
 * the server that has executed the commands, even if a pooler has switched servers.
 */

import { isPossibleMarkerAge } from '../../backend-kit/marker-age.ts'
import { getPostgresNamespace } from '../../backend-kit/postgres-namespace.ts'
import { LOCK_DELAY_MS, type NewServerEvent } from '../../contract.ts'
import { BackendError } from '../../errors/errors.ts'
import { realRuntime, sleepDespiteFakeTimers } from '../../runtime/runtime.ts'
import type { Connection, ResultRow } from './client.ts'
import { isFunctionRefused, toPostgresBackendError } from './errors.ts'

/** The functions that reveal a promotion, for a GRANT. By default, every role may execute them. */
export const TIMELINE_FUNCTIONS =
  'pg_postmaster_start_time, pg_control_system, pg_current_wal_lsn, pg_walfile_name'

/** A marker that expired would cause another delay. */
const MARKER_TTL_US = 100 * 365 * 24 * 3600e6
/** Follows the marker's name in the name of the lock that records the end of its delay. */
const ENDED_SUFFIX = ':ended'

const IS_WRITABLE_SQL = "current_setting('transaction_read_only') = 'off'"
/**
 * Identifies a run of a primary, which keeps its timeline until it stops. Null on a standby, because
 * its sessions survive its promotion.
 */
const RUN_COLUMN = `CASE WHEN ${IS_WRITABLE_SQL}
  THEN date_part('epoch', pg_postmaster_start_time())::text END AS run`
/** Whether the commands before this column make the commit wait for the disk and the standbys. */
const DURABLE_COLUMN = `(txid_current_if_assigned() IS NOT NULL
  AND current_setting('synchronous_commit') <> 'off')::text AS is_durable`
/** Aurora's WAL functions raise an error, which would cost each connection two round trips. */
const HAS_TIMELINE_SQL = "to_regproc('aurora_version') IS NULL"
/**
 * Null on the first timeline. `pg_upgrade` and a restore keep the markers but count timelines anew,
 * so the name includes the system identifier, which they change.
 */
const MARKER_NAME_SQL = `CASE WHEN ${IS_WRITABLE_SQL} AND ${HAS_TIMELINE_SQL}
  THEN 'timeline:' || (pg_control_system()).system_identifier || ':'
    || nullif(left(pg_walfile_name(pg_current_wal_lsn()), 8), '00000001') END`

/** The marker's name, its age or null if it is missing, and whether its delay has ended. */
type Promotion = [markerName: string, ageUs: number | null, hasEnded: boolean]

export class PromotionDetector {
  readonly #query: Connection['query']
  readonly #emit: (event: NewServerEvent) => void
  readonly #qualifier: string
  /** The last run that was examined. */
  #knownRun: string | undefined
  /** A run that was reported, but has no marker yet. */
  #unmarkedRun: string | undefined
  #isTimelineHidden = false
  /** When a primary last answered, on the monotonic clock. */
  #answeredAt = -Infinity
  /** The marker of the last promotion that was reported. */
  #markerName: string | undefined
  /** The lock that this client has yet to take, after it has waited out the delay of a run. */
  #unsavedEnd: { readonly run: string; readonly name: string } | undefined

  /** @param query - Runs a SELECT on the primary, and throws the driver's errors. */
  constructor(
    query: Connection['query'],
    emit: (event: NewServerEvent) => void,
    schemaName: string,
  ) {
    this.#query = query
    this.#emit = emit
    this.#qualifier = getPostgresNamespace(schemaName).qualifier
  }

  /**
   * Runs a statement, and reports a promoted server before it returns the rows.
   *
   * @param select - A SELECT that ends with its list of columns. Only one may be in flight.
   */
  async query(select: string, values?: readonly unknown[]): Promise<readonly ResultRow[]> {
    if (this.#isTimelineHidden) return this.#query(select, values)
    const columns = this.#knownRun === undefined ? this.#formatAllColumns() : RUN_COLUMN
    let rows: readonly ResultRow[]
    try {
      rows = await this.#query(`${select}, ${DURABLE_COLUMN}, ${columns}`, values)
    } catch (error) {
      await this.#rethrowUnlessHidden(error)
      return this.#query(select, values)
    }
    const [row = {}] = rows
    const { run } = row
    if (typeof run !== 'string') return rows
    if (run !== this.#knownRun) await this.#examine(run, row)
    this.#answeredAt = realRuntime.monotonicMs()
    if (this.#unsavedEnd?.run === run) {
      const { name } = this.#unsavedEnd
      this.#unsavedEnd = undefined
      await this.#writeMarker(name)
    }
    return rows
  }

  /**
   * Whether the server shows its timeline to this role.
   *
   * @throws BackendError
   */
  async canReadTimeline(): Promise<boolean> {
    const sql = `SELECT ${RUN_COLUMN}, ${MARKER_NAME_SQL} AS marker, (${HAS_TIMELINE_SQL})::text AS is_shown`
    try {
      const [row] = await this.#query(sql)
      return row?.['is_shown'] === 'true'
    } catch (error) {
      if (isFunctionRefused(error)) return false
      throw toPostgresBackendError(error)
    }
  }

  /** The next connection may lead to a server that shows its timeline. */
  handleDisconnect(): void {
    this.#isTimelineHidden = false
  }

  /** `promotion` is null, or a {@link Promotion}. */
  #formatAllColumns(): string {
    // The path leads to the time for which the first request has held the lock.
    const toAgeSql = (nameSql: string): string =>
      `${this.#qualifier}command_1(${nameSql}, 0, 'inspect') #> '{2,0,3}'`
    return `${RUN_COLUMN}, (SELECT json_build_array(name, ${toAgeSql('name')},
        ${toAgeSql(`name || '${ENDED_SUFFIX}'`)} IS NOT NULL)::text
      FROM (SELECT ${MARKER_NAME_SQL} AS name) AS marker WHERE name IS NOT NULL) AS promotion`
  }

  async #rethrowUnlessHidden(error: unknown): Promise<void> {
    if (!isFunctionRefused(error) || (await this.canReadTimeline())) throw error
    this.#isTimelineHidden = true
  }

  async #examine(run: string, row: ResultRow): Promise<void> {
    const promotion =
      this.#knownRun === undefined ? row['promotion'] : await this.#readPromotion(run)
    this.#knownRun = run
    if (typeof promotion !== 'string') return
    const [markerName, ageUs, hasEnded] = JSON.parse(promotion) as Promotion
    if (!hasEnded && ageUs === null && row['is_durable'] !== 'true') return this.#awaitCommit(run)
    const storedAgeMs = hasEnded ? LOCK_DELAY_MS : this.#getAgeMs(markerName, ageUs)
    const ageMs = storedAgeMs ?? 0
    this.#markerName = markerName
    if (ageMs < LOCK_DELAY_MS)
      void sleepDespiteFakeTimers(realRuntime, LOCK_DELAY_MS - ageMs).then(() => {
        this.#unsavedEnd = { run, name: markerName + ENDED_SUFFIX }
      })
    this.#emit({ type: 'new-server', ageMs })
    if (storedAgeMs === undefined) await this.#writeMarker(markerName)
  }

  /** Returns `undefined` if the marker is missing, or its date is impossible. */
  #getAgeMs(markerName: string, ageUs: number | null): number | undefined {
    // The server gives the age 0 for a date in the future.
    if (!ageUs) return undefined
    // A promoted server keeps its marker in a restart.
    const unmarkedAt = markerName === this.#markerName ? -Infinity : this.#answeredAt
    const ageMs = ageUs / 1000
    return isPossibleMarkerAge(ageMs, realRuntime.monotonicMs() - unmarkedAt) ? ageMs : undefined
  }

  /** Starts a delay, so that the client checks its locks. The first commit starts it anew. */
  #awaitCommit(run: string): void {
    this.#knownRun = undefined
    if (this.#unmarkedRun !== run) this.#emit({ type: 'new-server', ageMs: 0 })
    this.#unmarkedRun = run
  }

  /** @throws BackendError, because after a driver's error the commands would count as rolled back. */
  async #readPromotion(run: string): Promise<unknown> {
    const rows = await this.#query(`SELECT ${this.#formatAllColumns()}`)
      .catch((error: unknown) => this.#rethrowUnlessHidden(error))
      .catch((error: unknown) => Promise.reject(toPostgresBackendError(error)))
    if (rows && rows[0]?.['run'] !== run)
      throw new BackendError('UNAVAILABLE', 'postgres: the address leads to changing servers')
    return rows?.[0]?.['promotion']
  }

  /** Takes a lock anew. Commits asynchronously, because a lost marker only costs another delay. */
  async #writeMarker(name: string): Promise<void> {
    const sql = `SELECT ${this.#qualifier}command_1($1, 0, 'release', 'marker')::text,
      ${this.#qualifier}command_1($1, 0, 'acquire', 'marker', weight => 1,
      capacity => 1, blocking => false, ttl_us => $2, waiter_ttl_us => $2, channel => '')::text,
      set_config('synchronous_commit', 'off', true)`
    // This client has its delay already, and the next one that misses the lock takes it.
    await this.#query(sql, [name, MARKER_TTL_US]).catch(() => {})
  }
}
