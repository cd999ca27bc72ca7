/** Validates a MongoDB URL before the driver parses it. */

import { checkCredentialPath } from '../../backend-kit/read-credential-file.ts'
import { getNamespaceParameter, type NameRule } from '../../backend-kit/url/namespace-parameter.ts'
import {
  getOnlyValue,
  isSecurityParameter,
  parseHostList,
  splitQuery,
  splitServerUrl,
} from '../../backend-kit/url/parse-url.ts'
import { createUrlErrorFactory, type UrlErrorFactory } from '../../backend-kit/url/url-error.ts'

/** The driver rejects the names that it does not know. They depend on its version. */
const SECURITY_SYNTAX = { names: /^\w{1,64}$/, example: '?tls=true' }

export const DEFAULT_COLLECTION = 'holdfast'
const COLLECTION_NAME_RULE: NameRule = {
  pattern: /^(?!system\.)(?=.{1,120}$)[\w-]+(?:\.[\w-]+)*$/,
  description: '1 to 120 letters, digits, _, - or inner dots, and must not start with "system."',
}

/**
 * Returns the URL to pass to the driver. Rejects unescaped passwords: in
 * `mongodb://me:p@ss/word@host`, the driver would take `ss` for the host, time out, and leak that
 * part of the password in its error.
 *
 * @throws BackendError `INVALID_CONFIG`. The message never contains the password.
 */
export function normalizeMongoUrl(url: string): string {
  const invalid = createUrlErrorFactory(url)
  const [base = '', query = ''] = url.split(/\?(.*)/s, 2)
  // Cosmos DB URLs legitimately contain `@` in their query string.
  if (!base.includes('@') && query.includes('@'))
    throw invalid('there is an @ after the question mark; write @ and ? as %40 and %3F')
  const parts = splitServerUrl(base, invalid)
  if (!parts)
    throw invalid('this is not a MongoDB URL; write mongodb://user:password@host:27017/database')
  // The driver would report an invalid port as an unavailable server.
  parseHostList(parts.hosts, 27_017, invalid)
  checkTlsParameters(parts.scheme, query, invalid)
  if (`${parts.path}${query}`.includes('#'))
    throw invalid('the driver would ignore everything after the #; write # as %23')
  // The driver's error would quote the text, which may be the rest of a password.
  if (/(?:^|&)[^=&]+(?:&|$)/.test(query))
    throw invalid('a parameter has no value; in a value, write & as %26')
  // The driver would use the database `test`, even if the application has chosen another in code.
  // A database in the URL also replaces `admin` as the default `authSource`.
  if (/^[\s./]*$/.test(parts.path))
    throw invalid(
      "the database name is missing; write mongodb://host/DATABASE?options, with your application's dbName, or the name 'test' if it has none. If the user was created in the database admin, the URL also needs authSource=admin",
    )
  // `maxStalenessSeconds` applies to secondaries. The driver rejects it in combination with the
  // `primary` read preference, which locks use. It also rejects holdfast's own parameter.
  const search = url.slice(base.length)
  return (
    base + search.replaceAll(/(?<=[?&])(?:maxStalenessSeconds|lock[-_]?Collection)=[^&]*/gi, '')
  )
}

/** Returns the value of `lockCollection`, for a URL that `normalizeMongoUrl` has accepted. */
export function findCollectionName(url: string): string | undefined {
  const invalid = createUrlErrorFactory(url)
  const parameters = splitQuery(url.replace(/^[^?]*\??/, ''), SECURITY_SYNTAX, invalid)
  return getNamespaceParameter(parameters, 'Collection', COLLECTION_NAME_RULE, invalid)
}

/** Rejects the TLS parameters that the driver would accept and then ignore. */
function checkTlsParameters(scheme: string, query: string, invalid: UrlErrorFactory): void {
  const parameters = splitQuery(query, SECURITY_SYNTAX, invalid)
  const isTlsChosen =
    getOnlyValue(parameters, /^(?:tls|ssl)$/i, invalid) !== undefined || scheme === 'mongodb+srv'
  const values = new Map<string, string>()
  for (const [name, value] of parameters.filter(([each]) => isSecurityParameter(each))) {
    // In the drivers of other languages, an option such as `tlsCAFile` turns TLS on.
    if (!isTlsChosen) throw invalid(`${name} has no effect without TLS; add tls=true`)
    // Of two names that differ only in case, the driver would use the first.
    if ((values.get(name.toLowerCase()) ?? value) !== value)
      throw invalid(`${name} is given twice; remove one`)
    values.set(name.toLowerCase(), value)
    if (/file$/i.test(name)) checkCredentialPath('mongodb', value)
  }
}

/**
 * Returns the driver option that keeps NODE_TLS_REJECT_UNAUTHORIZED=0 from turning certificate
 * verification off, unless the URL has its own setting.
 */
export function getVerificationOptions(url: string): { readonly rejectUnauthorized?: true } {
  const settings =
    /[?&](?:tlsInsecure|tlsAllowInvalidCertificates|sslValidate|rejectUnauthorized)=/i
  return settings.test(url) ? {} : { rejectUnauthorized: true }
}
