/**
 * Warns if other clients use a semaphore with another limit. The server accepts that, so that a
 * limit can change in a rolling deploy, and a mistyped one would otherwise go unnoticed.
 */

import type { Log } from '../../log/log.ts'
import { WarningLimiter } from '../../log/warning-limiter.ts'
import { addMs, DISTANT_PAST, type TimeoutInstant } from '../../runtime/instant.ts'
import type { Clocks } from '../../runtime/runtime.ts'
import { formatOwner } from '../request/format-owner.ts'
import type { ResolvedOptions } from '../request/options.ts'
import { decodeOwnerInfo, readPermits } from '../request/owner-metadata.ts'

/** A single read would miss a client that is deployed later, so each name is read this often. */
const READ_INTERVAL_MS = 60_000
/** Bounds the reads per interval of a client that uses many names. */
const MAX_NAMES = 100

type Request = Pick<ResolvedOptions, 'name' | 'limit'>

export class LimitMonitor {
  readonly #log: Log
  readonly #limiter: WarningLimiter
  readonly #readNames = new Set<string>()
  #readNamesUntil: TimeoutInstant = DISTANT_PAST

  constructor(clocks: Clocks, log: Log) {
    this.#limiter = new WarningLimiter(clocks)
    this.#log = log
  }

  /** Whether a caller that has to wait should read the holders. If so, counts that read. */
  reserveRead(request: Request, now: TimeoutInstant): boolean {
    if (!this.#mayWarn(request)) return false
    if (now >= this.#readNamesUntil) {
      this.#readNames.clear()
      this.#readNamesUntil = addMs(now, READ_INTERVAL_MS)
    }
    if (this.#readNames.has(request.name) || this.#readNames.size >= MAX_NAMES) return false
    this.#readNames.add(request.name)
    return true
  }

  /** Warns, once an hour for each name, if a holder has another limit than the request. */
  checkHolder(request: Request, metadata: string | undefined): void {
    if (!this.#mayWarn(request)) return
    const holder = decodeOwnerInfo(metadata)
    const { limit } = readPermits(holder)
    if (limit === undefined || limit === request.limit) return
    this.#limiter.reserve(request.name)
    this.#log.warn(
      'SEMAPHORE_LIMIT_MISMATCH',
      `the semaphore "${request.name}" has a limit of ${request.limit} here, but of ${limit} in ${formatOwner(holder) ?? 'another client'}. Unless a deploy is changing the limit, set the same one everywhere.`,
    )
  }

  #mayWarn({ name, limit }: Request): boolean {
    return limit !== undefined && this.#limiter.allows(name)
  }
}
