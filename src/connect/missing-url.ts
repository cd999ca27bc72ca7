/**
 * What a client does if `connect` has no URL. `connect` itself neither throws nor warns, because
 * build tools load all modules without secrets. It never picks a store either, because locks that
 * are stored elsewhere would not exclude the other replicas. Instead, each operation fails.
 */

import { LazyBackend } from '../backend-kit/lazy-backend.ts'
import { MAX_URL_LENGTH, normalizeUrl } from '../backend-kit/url/parse-url.ts'
import type { Backend } from '../contract.ts'
import { BackendError } from '../errors/errors.ts'
import { describeValue } from '../util/describe-value.ts'

export interface MissingUrl {
  /** The blank value that stands in place of the URL. */
  readonly target: unknown
  /** Whether the value was read from `HOLDFAST_URL`, because `connect` got no target. */
  readonly isFromEnvironment: boolean
  /** Whether the entry point takes `file:`, so that the error may suggest it. */
  readonly hasFileBackend: boolean
}

/** Whether a target is what an unset or empty variable yields. */
export function isBlankTarget(target: unknown): boolean {
  if (typeof target !== 'string') return target === undefined
  return target.length <= MAX_URL_LENGTH && /^[\s"']*$/.test(target)
}

/** Creates the backend for a missing URL, which rejects every command. */
export function createMissingUrlBackend(missing: MissingUrl): Backend {
  const wasVariableBlank = isBlankTarget(process.env['HOLDFAST_URL'])
  return new LazyBackend('none', () => {
    const isSetLate = wasVariableBlank && !isBlankTarget(process.env['HOLDFAST_URL'])
    return Promise.reject(isSetLate ? lateUrlError() : missingUrlError(missing))
  })
}

/**
 * The default directory of `holdfast/file`. It rejects every command if `HOLDFAST_URL` names
 * another store by the first use, because processes that read the variable in time lock there.
 */
export class DefaultFileBackend extends LazyBackend {
  readonly #files: Backend

  /** @param files - Created by `connect`, so that it sees the child processes from then on. */
  constructor(files: Backend) {
    const load = (): Promise<Backend> =>
      normalizeUrl(process.env['HOLDFAST_URL'] ?? 'file:') === 'file:'
        ? Promise.resolve(files)
        : Promise.reject(lateUrlError())
    super(files.kind, load, files.policy)
    this.#files = files
  }

  override async close(): Promise<void> {
    await super.close()
    await this.#files.close()
  }
}

export function missingUrlError({
  target,
  isFromEnvironment,
  hasFileBackend,
}: MissingUrl): BackendError {
  const alternative = hasFileBackend ? '. To use only this machine, write file: as the URL' : ''
  return new BackendError(
    'INVALID_CONFIG',
    `${describeMissingUrl(target, isFromEnvironment)}${alternative}`,
  )
}

function describeMissingUrl(target: unknown, isFromEnvironment: boolean): string {
  if (target !== undefined)
    return `the URL is ${describeValue(target)}; set the variable that it comes from, such as HOLDFAST_URL`
  return isFromEnvironment
    ? "connect() got no URL, and HOLDFAST_URL is not set; set HOLDFAST_URL to the lock server's URL, or pass that URL to connect()"
    : 'the URL is undefined; before connect() runs, set the variable that it comes from, such as HOLDFAST_URL'
}

/** Imports run before the statement that loads a .env file, so an imported module misses it. */
function lateUrlError(): BackendError {
  return new BackendError(
    'INVALID_CONFIG',
    "HOLDFAST_URL was set after connect(), so this client does not use it. Load the .env file first: start the program with node --env-file=.env, or make import 'dotenv/config' its first import",
  )
}
