/** Validates a MongoDB URL before the driver parses it. */
import { parseHostList, splitServerUrl, createUrlErrorFactory } from '../shared/parse-url.ts'

/**
 * Returns the URL to pass to the driver. Rejects unescaped passwords: in
 * `mongodb://me:p@ss/word@host`, the driver would take `ss` for the host, time out, and leak that
 * part of the password in its error.
 *
 * @throws BackendError `INVALID_CONFIG`. The message never contains the password.
 */
export function normalizeMongoUrl(url: string): string {
  const invalid = createUrlErrorFactory(url)
  const [base = '', query = ''] = url.split('?', 2)
  // Cosmos DB URLs legitimately contain `@` in their query string.
  if (!base.includes('@') && query.includes('@'))
    throw invalid('there is an @ after the question mark; write @ and ? as %40 and %3F')
  const parts = splitServerUrl(base, invalid)
  if (!parts)
    throw invalid('this is not a MongoDB URL; write mongodb://user:password@host:27017/database')
  // The driver would report an invalid port as an unavailable server.
  parseHostList(parts.hosts, 27_017, invalid)
  // `maxStalenessSeconds` applies to secondaries. The driver rejects it in combination with the
  // `primary` read preference, which locks use.
  return url.replace(/(?<=[?&])maxStalenessSeconds=[^&]*/i, '')
}
