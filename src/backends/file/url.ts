/** Parses `file:` URLs. */
import { decoded, wrongUrl } from '../shared/parse-url.ts'
import { WINDOWS } from '../shared/platform.ts'

/**
 * Parse `file:./locks` or `file:/var/lib/locks`, with or without `?shared`. The path is taken as it is, so that a tool can write
 * `file:${directory}/locks` whatever its users have called that directory. Only `file:///…` is a URL, as `pathToFileURL` makes it.
 */
export function parseFileUrl(url: string): { directory?: string; shared?: boolean } {
  const wrong = wrongUrl(url)
  // A question mark before a slash is part of the path.
  const [, path = '', query] = /^file:(.*?)(?:\?([^/\\?]*))?$/s.exec(url)!
  if (query !== undefined && query !== 'shared')
    throw wrong('after the question mark, file: takes only ?shared')
  if (path.startsWith('//') && !path.startsWith('///'))
    throw wrong('file: takes no host; write file:/dir or file:///dir')
  // Before a drive letter, the third slash is not part of the path.
  const start = WINDOWS && /^\/{3}[a-z]:/i.test(path) ? 3 : 2
  const directory = path.startsWith('///') ? decoded(path.slice(start), wrong) : path
  return {
    ...(directory === '' ? {} : { directory }),
    ...(query === undefined ? {} : { shared: true }),
  }
}
