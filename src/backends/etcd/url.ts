/**
 * Parses etcd URLs: `etcd://user:password@a:2379,b:2379,c:2379`, or `etcds://…` for TLS.
 *
 * The query parameters `ca`, `cert` and `key` are the paths of the CA certificate, the client
 * certificate and the client's private key. `servername` is the host name that the members'
 * certificates must have, and `sslmode=require` accepts any certificate.
 *
 * `keyPrefix` precedes holdfast's own keys. `lockPrefix` and `electionPrefix` are the full prefixes
 * under which other etcd clients keep their locks and elections.
 */

import { resolve } from 'node:path'
import { readCredentialFile } from '../../backend-kit/read-credential-file.ts'
import {
  isCertificateCheckSkipped,
  parseHostList,
  parseKeyPrefix,
  parseQueryParameters,
  splitServerUrl,
} from '../../backend-kit/url/parse-url.ts'
import { suggestUrl } from '../../backend-kit/url/suggest-url.ts'
import { createUrlErrorFactory, type UrlErrorFactory } from '../../backend-kit/url/url-error.ts'
import { escapeControlChars } from '../../util/escape.ts'
import type { ClientOptions } from './grpc/client.ts'
import type { TlsOptions } from './grpc/connection.ts'
import { type KeyPrefixes, resolveKeySpace } from './key-space.ts'

export interface EtcdOptions extends ClientOptions, KeyPrefixes {}

const DEFAULT_PORT = 2379
const PARAMETER_EXAMPLES = {
  ca: 'ca.crt',
  cert: 'me.crt',
  key: 'me.key',
  servername: 'etcd.example',
  sslmode: 'require',
  keyPrefix: 'shop/',
  lockPrefix: '/locks/',
  electionPrefix: '/elections/',
}
const TLS_EXAMPLE =
  'etcds://host:2379?ca=ca.crt, with &cert=me.crt&key=me.key for a client certificate, and &servername=NAME if the certificate is for another host. To accept any certificate, write ?sslmode=require'
const TLS_FILE_PARAMETERS = ['ca', 'cert', 'key'] as const
const TLS_PARAMETERS = [...TLS_FILE_PARAMETERS, 'servername', 'sslmode']

/** @throws BackendError `INVALID_CONFIG`. The message never contains the password. */
export function parseEtcdUrl(url: string): EtcdOptions {
  const createUrlError = createUrlErrorFactory(url)
  const parts = splitServerUrl(url, createUrlError)
  if (!parts || !/^etcds?$/.test(parts.scheme))
    throw createUrlError(`this is not an etcd URL; write ${suggestUrl(url, 'etcd')}`)
  if (parts.path.length > 1)
    throw createUrlError(
      `an etcd URL has no path; use ${parts.scheme}://host:2379, or add ?keyPrefix=shop/ or ?lockPrefix=/locks/`,
    )
  const { scheme, credentials, user, password, hosts, query } = parts
  const isTls = scheme === 'etcds'
  const endpoints = parseHostList(hosts, DEFAULT_PORT, createUrlError).map(({ host, port }) => {
    return `${isTls ? 'https' : 'http'}://${host.includes(':') ? `[${host}]` : host}:${port}`
  })
  const parameters = parseQueryParameters(query, PARAMETER_EXAMPLES, TLS_EXAMPLE, createUrlError)
  const tlsParameter = TLS_PARAMETERS.find((name) => parameters.has(name))
  if (!isTls && tlsParameter) throw createUrlError(`${tlsParameter} requires TLS; use etcds://`)
  if (parameters.has('cert') !== parameters.has('key'))
    throw createUrlError('cert and key must be set together: ?cert=…&key=…')
  if (credentials !== undefined && !/^[^:]+:/.test(credentials))
    throw createUrlError('the credentials need a user and a password; use user:password@')
  const login = credentials === undefined ? {} : { user, password }
  return {
    endpoints,
    ...login,
    ...parseKeyPrefixes(parameters, createUrlError),
    ...(isTls ? { readTlsOptions: createTlsOptionsReader(parameters, createUrlError) } : {}),
  }
}

function parseKeyPrefixes(
  parameters: ReadonlyMap<string, string>,
  createUrlError: UrlErrorFactory,
): KeyPrefixes {
  const lockPrefix = parameters.get('lockPrefix')
  const electionPrefix = parameters.get('electionPrefix')
  const keyPrefix = parseKeyPrefix(parameters, 'keyPrefix', createUrlError)
  // Another client would take every key under such a prefix for a request in one of its queues.
  if (/holdfast\/(?:lock|election|queue)\//.test(keyPrefix ?? ''))
    throw createUrlError("keyPrefix is inside holdfast's own queues; use one such as shop/")
  const prefixes = { keyPrefix, lockPrefix, electionPrefix }
  const keySpace = resolveKeySpace(prefixes)
  const settings = [
    ['lockPrefix', lockPrefix, keySpace.electionPrefix],
    ['electionPrefix', electionPrefix, keySpace.lockPrefix],
  ] as const
  for (const [parameter, prefix, otherPrefix] of settings) {
    if (prefix === undefined) continue
    // With `/locks`, holdfast would lock `/locksdeploy` while a Go program locks `/locks/deploy`.
    if (!/[/:._-]$/.test(prefix))
      throw createUrlError(
        `${parameter} must end with a separator (one of / : . _ -), because the name is appended to it; use ${parameter}=${PARAMETER_EXAMPLES[parameter]}`,
      )
    const overlapping = [otherPrefix, keySpace.privateQueuePrefix, keySpace.tombstonePrefix].find(
      (used) => used.startsWith(prefix) || prefix.startsWith(used),
    )
    if (overlapping !== undefined)
      throw createUrlError(
        `${parameter} overlaps with the keys under ${escapeControlChars(overlapping.slice(0, 100))}; give locks and elections a prefix of their own each`,
      )
  }
  return prefixes
}

/**
 * Returns a function that reads the certificate files, so that each new connection picks up rotated
 * certificates. Reads them once immediately, to fail early.
 */
function createTlsOptionsReader(
  parameters: ReadonlyMap<string, string>,
  createUrlError: UrlErrorFactory,
): () => TlsOptions {
  const files = TLS_FILE_PARAMETERS.flatMap((name) =>
    parameters.has(name) ? [[name, resolve(parameters.get(name)!)] as const] : [],
  )
  const verification = parseVerification(parameters, createUrlError)
  const read = (): TlsOptions => ({
    ...verification,
    ...Object.fromEntries(
      files.map(([name, path]) => [name, readCredentialFile('etcd', name, path)]),
    ),
  })
  read()
  return read
}

/** Returns the TLS options that decide which server certificates are accepted. */
function parseVerification(
  parameters: ReadonlyMap<string, string>,
  createUrlError: UrlErrorFactory,
): TlsOptions {
  const isSkipped = isCertificateCheckSkipped(parameters, createUrlError)
  if (isSkipped && parameters.has('ca'))
    throw createUrlError(
      'sslmode=require accepts any certificate, so ca would have no effect; remove one of them',
    )
  const servername = parameters.get('servername')
  // TLS does not allow an IP address as a server name (RFC 6066, section 3).
  if (servername && !/^(?![\d.]+$)[\w.-]+$/.test(servername))
    throw createUrlError(
      'servername must be a host name from the certificate, without a port, and not an IP address',
    )
  // Without `rejectUnauthorized`, NODE_TLS_REJECT_UNAUTHORIZED=0 would turn verification off.
  return { rejectUnauthorized: !isSkipped, servername }
}

/**
 * The TTL of a waiter's etcd lease. These leases expire concurrently, so etcd needs no roll call. A
 * shorter one would not outlast a leader election, and each poll costs a keep-alive and a read.
 */
export const ETCD_CLAIM_TIMEOUT_MS = 3000
