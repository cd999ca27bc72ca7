/**
 * The rule for a namespace that the application has set for its own data, such as a `keyPrefix`.
 *
 * Such a setting often keeps staging and production apart on one server, but it does not apply to
 * locks and jobs. Ignoring it would let the job of one environment count for the other. Following
 * it would move the locks, so that old and new processes would both hold them during a deploy. So
 * the application has to choose its names, with the option `prefix`.
 */

import { BackendError } from '../errors/errors.ts'

/** What a backend has found in the application's URL or client. */
export interface ApplicationNamespace {
  /** The setting and its value, such as `the client's keyPrefix 'shop:'`. */
  readonly description: string
  /** Whether the URL also gives the locks a namespace, as with `lockSchema`. */
  readonly hasLockNamespace: boolean
  /** A sentence about an obvious change that would move the locks. */
  readonly caution?: string
}

/**
 * @param prefix - The option `prefix`. `''` is a choice too: it keeps the locks where they are.
 * @throws BackendError `INVALID_CONFIG` if the application has a namespace, but has chosen neither
 *   a prefix nor a namespace for its locks.
 */
export function checkApplicationNamespace(
  kind: string,
  namespace: ApplicationNamespace | undefined,
  prefix: string | undefined,
): void {
  if (!namespace || namespace.hasLockNamespace || prefix !== undefined) return
  throw new BackendError(
    'INVALID_CONFIG',
    `${kind}: ${namespace.description} does not apply to locks and jobs, so environments on this server would share them; pass the option prefix to connect. ` +
      "If production already uses holdfast, write { prefix: '' } there, which keeps its locks and jobs where they are. " +
      "Give each other environment its own, such as { prefix: 'staging:' }, and stop its old processes first, because clients with different prefixes do not exclude each other" +
      (namespace.caution ? `. ${namespace.caution}` : ''),
  )
}
