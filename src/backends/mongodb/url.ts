/** Prepares the URL of a MongoDB server for its client, which parses it. */
import { addressesOf, partsOf, wrongUrl } from '../shared/parse-url.ts'

/**
 * 1. The password is `p@ss/word`, and the URL is `mongodb://me:p@ss/word@host`.  2. The client takes `ss` for the host, and tries to reach it
 * until the time is up.  3. The error shows a part of the password.
 *
 * @throws BackendError `INVALID_CONFIG`; the message never shows a password
 */
export function mongoUrl(text: string): string {
  const wrong = wrongUrl(text)
  const [start = '', query = ''] = text.split('?', 2)
  // After the question mark, the URLs of Cosmos DB have a name with two @ in it.
  if (!start.includes('@') && query.includes('@'))
    throw wrong('there is an @ after the question mark; write @ and ? as %40 and %3F')
  const parts = partsOf(start, wrong)
  if (!parts)
    throw wrong('this is not a MongoDB URL; write mongodb://user:password@host:27017/database')
  // For the client, a wrong port is a server that is away.
  addressesOf(parts.hosts, 27_017, wrong)
  // How old an answer of a secondary may be. Locks ask the primary, and then the client refuses this parameter.
  return text.replace(/(?<=[?&])maxStalenessSeconds=[^&]*/i, '')
}
