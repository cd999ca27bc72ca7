/**
 * Parses the addresses of etcd: `etcd://user:password@a:2379,b:2379,c:2379`, and the same with `etcds:` for TLS.
 *
 * The query parameters `ca`, `cert` and `key` name files: the certificate of the authority, the certificate of the client, and its key.
 */
import { readFileSync } from 'node:fs'
import { resolve } from 'node:path'
import type { Wrong } from '../shared/parse-url.ts'
import { addressesOf, parametersOf, partsOf, wrongUrl } from '../shared/parse-url.ts'
import type { Security } from './connection.ts'
import type { ClientOptions } from './client.ts'

const PORT = 2379
const KNOWN = { ca: 'ca.crt', cert: 'me.crt', key: 'me.key' }
const FILES: ReadonlySet<string> = new Set(['ca', 'cert', 'key'])

/** @throws BackendError `INVALID_CONFIG`; the message never shows a password */
export function parseEtcdUrl(url: string): ClientOptions {
  const wrong = wrongUrl(url)
  const parts = partsOf(url, wrong)
  if (!parts || !/^etcds?$/.test(parts.scheme) || parts.path.length > 1)
    throw wrong('this is not an etcd URL; write etcd://host:2379')
  const { scheme, credentials, user, password, hosts, query } = parts
  const tls = scheme === 'etcds'
  const endpoints = addressesOf(hosts, PORT, wrong).map(({ host, port }) => {
    return `${tls ? 'https' : 'http'}://${host.includes(':') ? `[${host}]` : host}:${port}`
  })
  const parameters = parametersOf(query, KNOWN, wrong)
  if (!tls && [...FILES].some((file) => parameters.has(file)))
    throw wrong('certificates need TLS; write etcds://')
  if (parameters.has('cert') !== parameters.has('key'))
    throw wrong('give a certificate together with its key: ?cert=…&key=…')
  if (credentials !== undefined && !/^[^:]+:/.test(credentials))
    throw wrong('a user needs a password; write user:password@')
  const login = credentials === undefined ? {} : { user, password }
  return { endpoints, ...login, ...(tls ? { security: securityOf(parameters, wrong) } : {}) }
}

/** The files are read for each connection, because a certificate is replaced before it expires. */
function securityOf(parameters: ReadonlyMap<string, string>, wrong: Wrong): () => Security {
  const files = [...FILES].flatMap((name) =>
    parameters.has(name) ? [[name, resolve(parameters.get(name)!)] as const] : [],
  )
  const read = (): Security =>
    Object.fromEntries(files.map(([name, path]) => [name, readFileSync(path)]))
  try {
    read()
  } catch (cause) {
    throw wrong(`a certificate or its key cannot be read: ${(cause as Error).message}`)
  }
  return read
}
