/** Parses `file:` URLs. */

import { decodeUrlPart, createUrlErrorFactory } from '../../backend-kit/url/url-error.ts'
import { IS_WINDOWS } from '../../runtime/platform.ts'

/**
 * Parses `file:./locks` or `file:/var/lib/locks`, with an optional `?shared`.
 *
 * The path is taken literally, so `file:${directory}/locks` works for any directory name. Only the
 * `file:///…` form, which `pathToFileURL` produces, is percent-decoded.
 */
export function parseFileUrl(url: string): { directory?: string; shared?: boolean } {
  const createUrlError = createUrlErrorFactory(url)
  // A question mark before a slash is part of the path.
  const [, path = '', query] = /^file:(.*?)(?:\?([^/\\?]*))?$/s.exec(url)!
  if (query !== undefined && query !== 'shared')
    throw createUrlError('unknown query parameter; file: takes only ?shared')
  if (path.startsWith('//') && !path.startsWith('///'))
    throw createUrlError('file: takes no host; write file:/dir or file:///dir')
  // In a Windows URL such as `file:///C:/locks`, the third slash is not part of the path.
  const start = IS_WINDOWS && /^\/{3}[a-z]:/i.test(path) ? 3 : 2
  const directory = path.startsWith('///') ? decodeUrlPart(path.slice(start), createUrlError) : path
  return {
    ...(directory === '' ? {} : { directory }),
    ...(query === undefined ? {} : { shared: true }),
  }
}
