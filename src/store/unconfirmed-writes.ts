import type { Command } from '../contract.ts'
import { isServerError } from '../errors/backoff.ts'
import { BackendError } from '../errors/errors.ts'
import type { Clocks } from '../runtime/runtime.ts'
import { type AppliedCommand, isDetached, isRelease } from './commands.ts'
import { CACHE_TTL_MS } from './document-cache.ts'
import type { WorkingCopy } from './working-copy.ts'

/**
 * Remembers the writes of one document whose outcome is unknown, so that retries get the right
 * result. A retry is recognized by identity: the core sends the same command object again.
 */
export class UnconfirmedWrites {
  readonly #clocks: Clocks
  /** The version on which a write without a reply was based. That write may still be applied. */
  #interruptedVersion: string | undefined
  /**
   * Releases and force releases that found their request, with the outcome if a retry does not.
   *
   * - `removed`: the unconfirmed write has removed the request.
   * - `ambiguous`: the lease was detached, so another process with its token may have done that.
   */
  readonly #releases = new WeakMap<Command, 'removed' | 'ambiguous'>()
  #retryExpectedUntil = -Infinity

  constructor(clocks: Clocks) {
    this.#clocks = clocks
  }

  /** Whether an unconfirmed release has failed recently, so that a retry needs this record. */
  get isRetryExpected(): boolean {
    return this.#clocks.monotonicMs() < this.#retryExpectedUntil
  }

  /** Records that the write of a working copy, with these commands applied, has thrown `error`. */
  recordWriteError(error: unknown, applied: readonly AppliedCommand[], copy: WorkingCopy): void {
    if (!isServerError(error)) this.#interruptedVersion = copy.version
    for (const { command, result } of applied) {
      if (result !== true || this.hasRemovedRequest(command)) continue
      const isShared =
        command.op === 'release' && isDetached(command.ref.ownerToken, copy.base.table)
      this.#releases.set(command, isShared ? 'ambiguous' : 'removed')
    }
  }

  /** Records that a command has failed, and returns the error to report for it. */
  recordFailure(command: Command, error: BackendError): BackendError {
    if (this.#releases.has(command)) {
      this.#retryExpectedUntil = this.#clocks.monotonicMs() + CACHE_TTL_MS
      return error
    }
    // Callers take NOT_REPLICATED on a release to mean that the request existed and was removed.
    const isMisleading = error.code === 'NOT_REPLICATED' && command.op === 'release'
    return isMisleading ? new BackendError('UNAVAILABLE', error.message, { cause: error }) : error
  }

  /** Whether a command must report success, even if it no longer finds its request. */
  hasRemovedRequest(command: Command): boolean {
    return this.#releases.get(command) === 'removed'
  }

  /** Whether a retried release cannot tell its outcome. Returns `true` only once for each. */
  takeAmbiguity({ command, result }: AppliedCommand): boolean {
    return result === false && this.#releases.delete(command)
  }

  /**
   * Whether these commands need a write even if they change nothing. An interrupted write could add
   * a request after its release has found nothing. A new version makes that write conflict.
   */
  mustFence(commands: readonly Command[], { version }: WorkingCopy): boolean {
    return version === this.#interruptedVersion && commands.some(isRelease)
  }
}
