/**
 * holdfast without its servers, for a tool that is built into one file: less than half of the size.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast/file'
 *
 * const locks = connect('file:~/.my-tool/locks')
 * await locks.run('settings', { wait: '1m' }, () => save(settings))
 * ```
 */
import { inFiles } from './backends/file/index.ts'
import { parseFileUrl } from './backends/file/url.ts'
import type { Locks } from './locks.ts'
import { ArgumentTypeError } from './errors.ts'
import { describe } from './util/format.ts'
import type { ConnectOptions } from './config.ts'
import { checkOptions, locksOn } from './config.ts'

export * from './errors.ts'

/** As `connect` of `holdfast`, with the same locks. It only takes a `file:` URL. */
export function connect(url: string, options: Omit<ConnectOptions, 'replicas'> = {}): Locks {
  if (typeof url !== 'string' || !url.startsWith('file:'))
    throw new ArgumentTypeError(
      `holdfast/file got ${describe(url)}; pass a file: URL, or import connect from 'holdfast'`,
    )
  checkOptions(options)
  return locksOn(inFiles(parseFileUrl(url.trim())), options)
}
