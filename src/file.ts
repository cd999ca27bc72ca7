/**
 * An entry point that includes only the `file:` backend. It adds less than half as much to a bundle
 * as the main entry point, and exports the same errors, events and lock types.
 *
 * @module holdfast/file
 */
import { createFileBackend } from './backends/file/index.ts'
import { parseFileUrl } from './backends/file/url.ts'
import type { Locks } from './locks.ts'
import { ArgumentTypeError } from './errors.ts'
import { describeValue } from './util/format.ts'
import type { ConnectOptions } from './config.ts'
import { checkConnectOptions, createLocks } from './config.ts'

export * from './errors.ts'
export { subscribe } from './subscribe.ts'
export type { Locks } from './locks.ts'
export type * from './public-types.ts'

/**
 * Creates a lock client that stores its locks in a directory. It shares them with clients that
 * `holdfast` creates for the same URL.
 *
 * @param url - A `file:` URL.
 * @param options - The name prefix, and defaults for all locks.
 * @throws `TypeError` or `RangeError` if the URL has another scheme, or an option is invalid.
 * @throws `BackendError` with the code `INVALID_CONFIG` if the URL is malformed.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast/file'
 *
 * const locks = connect('file:~/.my-tool/locks')
 * await locks.run('settings', { wait: '1m' }, () => console.log('saving'))
 * ```
 */
export function connect(url: string, options: Omit<ConnectOptions, 'replicas'> = {}): Locks {
  if (typeof url !== 'string' || !url.startsWith('file:'))
    throw new ArgumentTypeError(
      `holdfast/file got ${describeValue(url)}; pass a file: URL, or import connect from 'holdfast'`,
    )
  checkConnectOptions(options)
  return createLocks(createFileBackend(parseFileUrl(url.trim())), options)
}
