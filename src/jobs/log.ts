/**
 * Reads and writes the log of one job. A record is a shared, detached request in the queue
 * `job:NAME`, so backends need no extra command.
 */

import { createSharedRequest } from '../command.ts'
import type { Command, QueueSnapshot, RequestRef } from '../contract.ts'
import type { ClientServices } from '../core/client-services.ts'
import type { RetryLimit } from '../core/dispatch/retrier.ts'
import { inspectQueue } from '../core/inspect.ts'
import type { OwnerInfo } from '../core/request/owner-info.ts'
import { deriveOwnerToken } from '../core/request/owner-token.ts'
import { UnavailableError } from '../errors/errors.ts'
import type { LockClientDependencies } from '../primitives/lockable.ts'
import { addMs } from '../runtime/instant.ts'
import { isTrigger, type LogSnapshot, parseRecords, type StoredRecord } from './records.ts'

const QUEUE_PREFIX = 'job:'

/** A record that is ready to be written. Writing it again has no effect. */
export interface NewRecord {
  readonly stored: StoredRecord
  readonly ttlMs: number
  /** Replaces these fields of the description of this process. */
  readonly owner?: { readonly [K in 'host' | 'pid' | 'user' | 'label']?: OwnerInfo[K] | undefined }
}

export function getLogQueueName({ defaults }: LockClientDependencies, name: string): string {
  return `${QUEUE_PREFIX}${defaults.prefix}${name}`
}

export class JobLog {
  readonly queueName: string
  readonly #client: ClientServices
  readonly #name: string

  constructor(dependencies: LockClientDependencies, name: string) {
    this.#client = dependencies.client
    this.#name = name
    this.queueName = getLogQueueName(dependencies, name)
  }

  /** A stale result would repeat a run, ignore a pause, or make an operation miss a record. */
  async readConsistently(retry?: RetryLimit): Promise<LogSnapshot> {
    const options = { linearizable: true, retry }
    return this.parse(await inspectQueue(this.#client, this.#name, this.queueName, 0, options))
  }

  async readForMonitoring(): Promise<LogSnapshot> {
    return this.parse(await inspectQueue(this.#client, this.#name, this.queueName))
  }

  parse(snapshot: QueueSnapshot | undefined): LogSnapshot {
    const now = Math.floor(snapshot?.nowMs ?? this.#client.timing.runtime.wallMs())
    return {
      records: parseRecords(snapshot, now),
      now,
      isServerTime: snapshot?.nowMs !== undefined,
    }
  }

  /** @throws The error of the server, after which the record may or may not exist. */
  async append(record: NewRecord, retry?: RetryLimit): Promise<void> {
    const options = { priority: 'urgent', lockName: this.#name } as const
    const { status } = await this.#client.retrier.send(this.#toCommand(record), options, retry)
    // A retry finds a tombstone if a replica has already served the first copy of a trigger.
    if (status === 'not-found' && isTrigger(record.stored)) return
    if (status !== 'held') throw new UnavailableError(this.#name, `the record was ${status}`)
  }

  /** Writes a lost record again. A tombstone can refuse it, which only the next read shows. */
  async restore(lost: NewRecord, hasNewId: boolean, retry: RetryLimit): Promise<void> {
    const id = hasNewId ? this.#client.timing.runtime.token() : lost.stored.id
    const record = { ...lost, stored: { ...lost.stored, id } }
    const options = { priority: 'urgent', lockName: this.#name } as const
    await this.#client.retrier.send(this.#toCommand(record), options, retry)
  }

  /** Like `append`, but does not keep the process alive. */
  async appendInBackground(record: NewRecord): Promise<void> {
    const outcome = await this.#client.dispatcher.sendInBackground(this.#toCommand(record))
    if (outcome.status === 'rejected') throw outcome.reason
  }

  /**
   * Removes records that a later one supersedes, in the background. One that stays is harmless,
   * because all of them expire.
   */
  discard(records: readonly StoredRecord[]): void {
    const { releaser, timing } = this.#client
    // A retry or a replay could reach a new primary that has lost the later record.
    const until = timing.clock.now()
    for (const record of records) {
      // A delayed copy of a trigger's write could arrive after the attempt that served it has left
      // the log, and the trigger would be pending again.
      const tombstone = isTrigger(record)
      const ref = this.#getRef(record)
      void releaser.release({ op: 'release', ref, retainMs: 0, tombstone }, until)
    }
  }

  /** Takes back a record in the background, even if its write is still in flight. */
  retract(record: StoredRecord): void {
    const { releaser, timing, limits } = this.#client
    const command = {
      op: 'release',
      ref: this.#getRef(record),
      retainMs: 0,
      tombstone: true,
    } as const
    void releaser.release(command, addMs(timing.clock.now(), limits.waiterTtlMs))
  }

  async removeDurably(record: StoredRecord): Promise<void> {
    const command = {
      op: 'release',
      ref: this.#getRef(record),
      retainMs: 0,
      durable: true,
      // A delayed copy of its write must not restore it.
      tombstone: true,
    } as const
    const { releaser, retrier } = this.#client
    const lockName = this.#name
    // The result is dropped, because it does not matter which attempt has removed the record.
    await retrier.run({ queueName: this.queueName, lockName }, async (attempt) => {
      await releaser.releaseOrThrow(command, { ...attempt, lockName })
    })
  }

  #toCommand({ stored, ttlMs, owner }: NewRecord): Command<'acquire'> {
    const options = { label: undefined, ttlMs, renewalTtlMs: undefined }
    const request = {
      ...createSharedRequest(this.#getRef(stored), ttlMs),
      detached: true,
      metadata: this.#client.metadataEncoder.encode(options, { ...owner, jobRecord: stored }),
    } as const
    return { op: 'acquire', request }
  }

  /** Any replica must be able to remove a record, so its owner token derives from its public ID. */
  #getRef({ id }: StoredRecord): RequestRef {
    return { name: this.queueName, ownerToken: deriveOwnerToken(this.queueName, id) }
  }
}
