/**
 * Parses etcd URLs: `etcd://user:password@a:2379,b:2379,c:2379`, or `etcds://…` for TLS.
 *
 * The query parameters `ca`, `cert` and `key` are the paths of the CA certificate, the client
 * certificate and the client's private key. `lockPrefix` and `electionPrefix` are the key prefixes
 * under which other etcd clients keep their locks and elections.
 */
import { readFileSync } from 'node:fs'
import { resolve } from 'node:path'
import type { UrlErrorFactory } from '../shared/url-error.ts'
import {
  checkCertificatePath,
  parseHostList,
  parseQueryParameters,
  splitServerUrl,
} from '../shared/parse-url.ts'
import { createUrlErrorFactory } from '../shared/url-error.ts'
import type { TlsOptions } from './connection.ts'
import type { ClientOptions } from './client.ts'
import type { KeyPrefixes } from './key-space.ts'
import {
  DEFAULT_ELECTION_PREFIX,
  DEFAULT_LOCK_PREFIX,
  PRIVATE_QUEUE_PREFIX,
  TOMBSTONE_PREFIX,
} from './key-space.ts'

export interface EtcdOptions extends ClientOptions, KeyPrefixes {}

const DEFAULT_PORT = 2379
const PARAMETER_EXAMPLES = {
  ca: 'ca.crt',
  cert: 'me.crt',
  key: 'me.key',
  lockPrefix: '/locks/',
  electionPrefix: '/elections/',
}
const TLS_EXAMPLE = 'etcds://host:2379?ca=ca.crt'
const TLS_FILE_PARAMETERS: ReadonlySet<string> = new Set(['ca', 'cert', 'key'])

/** @throws BackendError `INVALID_CONFIG`. The message never contains the password. */
export function parseEtcdUrl(url: string): EtcdOptions {
  const createUrlError = createUrlErrorFactory(url)
  const parts = splitServerUrl(url, createUrlError)
  if (!parts || !/^etcds?$/.test(parts.scheme))
    throw createUrlError('this is not an etcd URL; use etcd://host:2379')
  if (parts.path.length > 1)
    throw createUrlError(
      'an etcd URL has no path; use etcd://host:2379, or add ?lockPrefix=/locks/',
    )
  const { scheme, credentials, user, password, hosts, query } = parts
  const isTls = scheme === 'etcds'
  const endpoints = parseHostList(hosts, DEFAULT_PORT, createUrlError).map(({ host, port }) => {
    return `${isTls ? 'https' : 'http'}://${host.includes(':') ? `[${host}]` : host}:${port}`
  })
  const parameters = parseQueryParameters(query, PARAMETER_EXAMPLES, TLS_EXAMPLE, createUrlError)
  if (!isTls && [...TLS_FILE_PARAMETERS].some((file) => parameters.has(file)))
    throw createUrlError('certificates require TLS; use etcds://')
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
  const settings = [
    ['lockPrefix', lockPrefix, electionPrefix ?? DEFAULT_ELECTION_PREFIX],
    ['electionPrefix', electionPrefix, lockPrefix ?? DEFAULT_LOCK_PREFIX],
  ] as const
  for (const [parameter, prefix, otherPrefix] of settings) {
    if (prefix === undefined) continue
    // With `/locks`, holdfast would lock `/locksdeploy` while a Go program locks `/locks/deploy`.
    if (!/[/:._-]$/.test(prefix))
      throw createUrlError(
        `${parameter} must end with a separator (one of / : . _ -), because the name is appended to it; use ${parameter}=${PARAMETER_EXAMPLES[parameter]}`,
      )
    const overlapping = [otherPrefix, PRIVATE_QUEUE_PREFIX, TOMBSTONE_PREFIX].find(
      (used) => used.startsWith(prefix) || prefix.startsWith(used),
    )
    if (overlapping !== undefined)
      throw createUrlError(
        `${parameter} overlaps with the keys under ${overlapping}; give locks and elections a prefix of their own each`,
      )
  }
  return { lockPrefix, electionPrefix }
}

/**
 * Returns a function that reads the certificate files, so that each new connection picks up rotated
 * certificates. Reads them once immediately, to fail early.
 */
function createTlsOptionsReader(
  parameters: ReadonlyMap<string, string>,
  createUrlError: UrlErrorFactory,
): () => TlsOptions {
  const files = [...TLS_FILE_PARAMETERS].flatMap((name) =>
    parameters.has(name) ? [[name, resolve(parameters.get(name)!)] as const] : [],
  )
  for (const [, path] of files) checkCertificatePath(path, createUrlError)
  // Without `rejectUnauthorized`, NODE_TLS_REJECT_UNAUTHORIZED=0 would turn verification off.
  const read = (): TlsOptions =>
    Object.fromEntries([
      ['rejectUnauthorized', true],
      ...files.map(([name, path]) => [name, readFileSync(path)]),
    ]) as TlsOptions
  try {
    read()
  } catch (cause) {
    throw createUrlError(`a certificate or its key cannot be read: ${(cause as Error).message}`)
  }
  return read
}

/**
 * The TTL of a waiter's etcd lease. These leases expire concurrently, so etcd needs no roll call. A
 * shorter one would not outlast a leader election, and each poll costs a keep-alive and a read.
 */
export const ETCD_CLAIM_TIMEOUT_MS = 3000
