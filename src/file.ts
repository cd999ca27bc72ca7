/** holdfast with only the `file:` backend. In a bundled tool, it is less than half the size. */
import { inFiles } from './backends/file/index.ts'
import { parseFileUrl } from './backends/file/url.ts'
import type { Locks } from './locks.ts'
import { ArgumentTypeError } from './errors.ts'
import { describe } from './util/format.ts'
import type { ConnectOptions } from './config.ts'
import { checkConnectOptions, createLocks } from './config.ts'

export * from './errors.ts'

/** As `connect` of `holdfast`, with the same locks. It only takes a `file:` URL. */
export function connect(url: string, options: Omit<ConnectOptions, 'replicas'> = {}): Locks {
  if (typeof url !== 'string' || !url.startsWith('file:'))
    throw new ArgumentTypeError(
      `holdfast/file got ${describe(url)}; pass a file: URL, or import connect from 'holdfast'`,
    )
  checkConnectOptions(options)
  return createLocks(inFiles(parseFileUrl(url.trim())), options)
}
