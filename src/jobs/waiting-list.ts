/**
 * Tells operators which jobs wait for a slot, so that those are not listed as missed. A client keeps
 * one short-lived record for all of its waiting jobs, so the number of requests does not grow with
 * them. If its process dies, the record expires.
 */

import { hash } from 'node:crypto'
import { createSharedRequest } from '../command.ts'
import type { RequestRef } from '../contract.ts'
import type { ClientServices } from '../core/client-services.ts'
import { inspectQueue } from '../core/inspect.ts'
import { decodeOwnerInfo } from '../core/request/owner-metadata.ts'
import type { Timer } from '../runtime/runtime.ts'

/** Without the client's prefix, like the queue of the wake-ups. */
const QUEUE_NAME = 'job-waiting:'
/** A job is listed as missed after a minute, so a shorter wait needs no record. */
const INTERVAL_MS = 20_000
/** A record outlasts one failed write. */
const TTL_MS = 3 * INTERVAL_MS

/** Returns 48 bits of a hash, which keep the record small however long the names are. */
function toKey(logQueueName: string): string {
  return hash('sha256', logQueueName, 'base64url').slice(0, 8)
}

export class WaitingList {
  readonly #client: ClientServices
  readonly #listJobs: () => readonly string[]
  #timer: Timer | undefined
  #stored: RequestRef | undefined

  /** @param listJobs - Returns the names of the waiting jobs' logs. */
  constructor(client: ClientServices, listJobs: () => readonly string[]) {
    this.#client = client
    this.#listJobs = listJobs
  }

  /** Publishes the list at intervals, until {@link stop}. Does nothing if it does so already. */
  start(): void {
    this.#timer ??= this.#client.timing.runtime.after(INTERVAL_MS, () => {
      this.#timer = undefined
      this.start()
      void this.#publish()
    })
  }

  /** The last record expires by itself. */
  stop(): void {
    this.#timer?.cancel()
    this.#timer = undefined
  }

  /** A failure is ignored: the next interval writes again, and the jobs report an outage. */
  async #publish(): Promise<void> {
    const { dispatcher, timing } = this.#client
    const ref = { name: QUEUE_NAME, ownerToken: timing.runtime.token() }
    const metadata = JSON.stringify({ waitingJobs: this.#listJobs().map(toKey).join(' ') })
    const request = { ...createSharedRequest(ref, TTL_MS), detached: true, metadata } as const
    const { status } = await dispatcher.sendInBackground({ op: 'acquire', request })
    if (status === 'rejected') return
    const previous = this.#stored
    this.#stored = ref
    if (previous) await dispatcher.sendInBackground({ op: 'release', ref: previous, retainMs: 0 })
  }
}

/** Returns whether a job waits for a slot in any process. The first call reads the lists. */
export type WaitingLookup = (logQueueName: string) => Promise<boolean>

export function createWaitingLookup(client: ClientServices): WaitingLookup {
  const readKeys = async (): Promise<Set<string>> => {
    const { holders = [] } = (await inspectQueue(client, QUEUE_NAME, QUEUE_NAME)) ?? {}
    const lists = holders.map(
      ({ metadata }) => decodeOwnerInfo(metadata) as { waitingJobs?: unknown },
    )
    return new Set(lists.flatMap(({ waitingJobs }) => String(waitingJobs).split(' ')))
  }
  let keys: Promise<Set<string>> | undefined
  return async (logQueueName) => (await (keys ??= readKeys())).has(toKey(logQueueName))
}
