/**
 * What a client knows of its jobs, and writes back if the server loses it: the success of the
 * current occurrence, and a pause.
 *
 * Either leaves the log only after a record that supersedes it has been stored. So if the log has
 * neither, the server has lost data.
 */

import type { ClientServices } from '../core/client-services.ts'
import type { JobState } from './history.ts'
import type { NewRecord } from './log.ts'
import { type JobRecord, PAUSE_TTL_MS, RECORD_RETENTION_MS } from './records.ts'

interface KnownRecord {
  readonly record: NewRecord
  /** Its position in the log, or the last one before it if it has not been read yet. */
  readonly position: number
  /** When it no longer matters, or its absence no longer shows a loss, by the job's clock. */
  readonly until: number
}

/** What one client knows of one job. */
export interface Knowledge {
  readonly pause?: KnownRecord | undefined
  readonly success?: KnownRecord | undefined
}

const instances = new WeakMap<ClientServices, KnownRecords>()

/** Belongs to the client, because a program may define its job anew for each call of `run`. */
export class KnownRecords {
  /** By the name of the log's queue. */
  readonly #jobs = new Map<string, Knowledge>()
  /** The number of jobs at which the outdated ones are next removed. */
  #pruneAtSize = 0

  static of(client: ClientServices): KnownRecords {
    const instance = instances.get(client) ?? new KnownRecords()
    instances.set(client, instance)
    return instance
  }

  /** Call it before a read is sent. A record that is stored after that is not missing from it. */
  get(queueName: string): Knowledge {
    return this.#jobs.get(queueName) ?? {}
  }

  /**
   * Returns the records that a log has lost, and forgets those that a resume or a removal has ended.
   *
   * @param before - The knowledge when the log was read.
   */
  findLost(
    queueName: string,
    before: Knowledge,
    records: readonly JobRecord[],
    now: number,
  ): NewRecord[] {
    const keep = (known: KnownRecord | undefined): KnownRecord | undefined =>
      known && now < known.until && !records.some((each) => ends(each, known)) ? known : undefined
    const { pause, success } = this.get(queueName)
    this.#set(queueName, now, { pause: keep(pause), success: keep(success) })
    return [keep(before.pause), keep(before.success)].flatMap((known) =>
      known && !records.some((each) => replaces(each, known)) ? known.record : [],
    )
  }

  /**
   * Replaces the knowledge of a job with the result of a read.
   *
   * @param before - The knowledge when the read was sent.
   * @param getTtlMs - Returns the TTL of a success.
   */
  recordRead(queueName: string, before: Knowledge, state: JobState, getTtlMs: () => number): void {
    const { records, now, period, pause, success } = state
    const current = this.get(queueName)
    // What was learned while this read was in flight may be newer than its result.
    const keepNewer = (kind: keyof Knowledge): KnownRecord | undefined =>
      current[kind] === before[kind] ? undefined : current[kind]
    // The history has moved an attempt to this job's zone, and the log has the original.
    const original = success && records.find(({ id }) => id === success.id)
    this.#set(queueName, now, {
      // The record of a resume lasts at least this long.
      pause: pause ? toKnown(pause, PAUSE_TTL_MS, now + RECORD_RETENTION_MS) : keepNewer('pause'),
      success: original ? toKnown(original, getTtlMs(), period.end) : keepNewer('success'),
    })
  }

  /** @param state - The read with which the attempt has begun. */
  recordOwnSuccess(queueName: string, record: NewRecord, { records, period }: JobState): void {
    const success = { record, position: records.at(-1)?.position ?? 0, until: period.end }
    this.#set(queueName, record.stored.at, { ...this.get(queueName), success })
  }

  #set(queueName: string, now: number, knowledge: Knowledge): void {
    if (!knowledge.pause && !knowledge.success) return void this.#jobs.delete(queueName)
    this.#jobs.set(queueName, knowledge)
    if (this.#jobs.size < this.#pruneAtSize) return
    for (const [name, { pause, success }] of this.#jobs)
      if (Math.max(pause?.until ?? 0, success?.until ?? 0) <= now) this.#jobs.delete(name)
    this.#pruneAtSize = 2 * this.#jobs.size
  }
}

/** Whether a record is a resume or a removal that came after a known one, and has ended it. */
function ends(record: JobRecord, { record: { stored }, position }: KnownRecord): boolean {
  const isEnd = record.type === 'removed' || (record.type === 'resumed' && stored.type === 'paused')
  // Either alone can mislead: a new server can start with lower positions, and a clock can be wrong.
  const isEarlier = record.position <= position && record.at <= stored.at
  return isEnd && !isEarlier
}

/** Whether a record is a known one, or a later one of its kind. */
function replaces(record: JobRecord, { record: { stored } }: KnownRecord): boolean {
  if (stored.type !== 'succeeded') return record.type === 'paused'
  return record.type === 'succeeded' && record.scheduledAt >= stored.scheduledAt
}

function toKnown(record: JobRecord, ttlMs: number, until: number): KnownRecord {
  const { owner, position, writtenAt: _, elapsedTtlMs: __, ...stored } = record
  const { host, pid, user, label } = owner
  return { record: { stored, ttlMs, owner: { host, pid, user, label } }, position, until }
}
