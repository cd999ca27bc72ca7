/** Reads the TLS settings of a PostgreSQL URL, from the same sources as `psql`. */

import { resolve } from 'node:path'
import {
  checkCredentialPath,
  type CredentialKind,
  readCredentialFile,
} from '../../backend-kit/read-credential-file.ts'
import { getOnlyValue, type QueryParameter } from '../../backend-kit/url/parse-url.ts'
import type { UrlErrorFactory } from '../../backend-kit/url/url-error.ts'
import { getErrorMessage } from '../../errors/error-info.ts'
import { findDefaultTlsFile } from './default-files.ts'
import { getVariableName, readVariable } from './variables.ts'

export interface TlsSettings {
  /** The TLS options to try in order, until the server accepts one. `false` means plaintext. */
  readonly tlsAttempts: readonly (object | false)[]
  /** The paths of certificates and keys, by TLS option. */
  readonly tlsFiles: readonly (readonly [option: CredentialKind, path: string])[]
  /** The passphrase of the client's key. */
  readonly passphrase?: string | undefined
  /** For a rejected certificate: which setting has turned on the check, if that is not obvious. */
  readonly verificationAdvice?: string | undefined
}

export const NO_VERIFY: object = { rejectUnauthorized: false }
/** Explicit, because NODE_TLS_REJECT_UNAUTHORIZED=0 changes the default. */
export const VERIFY_FULL: object = { rejectUnauthorized: true }
const VERIFY_CA = { ...VERIFY_FULL, checkServerIdentity: () => undefined }
/**
 * The TLS attempts for each `sslmode`, from the weakest mode to the strictest. `no-verify` exists
 * only in Node.js drivers.
 */
const SSL_MODES = new Map<string, TlsSettings['tlsAttempts']>([
  ['disable', [false]],
  ['allow', [false, NO_VERIFY]],
  ['prefer', [NO_VERIFY, false]],
  ['require', [NO_VERIFY]],
  ['no-verify', [NO_VERIFY]],
  ['verify-ca', [VERIFY_CA]],
  ['verify-full', [VERIFY_FULL]],
])
/** The security parameters that have a fixed set of supported values. */
const SUPPORTED_VALUES = {
  channel_binding: ['disable', 'prefer', 'require'],
  gssencmode: ['disable', 'prefer'],
  sslcertmode: ['disable', 'allow'],
  sslnegotiation: ['postgres', 'direct'],
}

/**
 * Returns the TLS options to try.
 *
 * @param mode - The value of `sslmode`. As in postgres.js, an unknown mode means `verify-full`.
 * @param binding - The value of `channel_binding`.
 * @param rootCert - The value of `sslrootcert`.
 */
export function getTlsAttempts(
  mode: string,
  binding: unknown,
  rootCert?: string,
): TlsSettings['tlsAttempts'] {
  const attempts = SSL_MODES.get(mode)
  // Substitute `verify-full` for `channel_binding=require`: both authenticate the server, but only
  // certificate verification works with every driver.
  if (!attempts || binding === 'require' || rootCert === 'system') return [VERIFY_FULL]
  // As in libpq, a root certificate turns on verification of the certificate chain.
  return attempts.map((tls) => (tls === NO_VERIFY && rootCert !== undefined ? VERIFY_CA : tls))
}

/**
 * Reads each TLS setting from the URL, or else from its environment variable, or else from its file
 * in `~/.postgresql`.
 *
 * @param hasTcpAddress - Whether TLS can apply. A Unix socket is never encrypted.
 */
export function parseTlsSettings(
  parameters: readonly QueryParameter[],
  hasTcpAddress: boolean,
  invalid: UrlErrorFactory,
): TlsSettings & { readonly sslnegotiation: string | undefined } {
  const getSetting = (name: string): string | undefined =>
    getOnlyValue(parameters, new RegExp(`^${name}$`), invalid) ?? readVariable(name)
  for (const [name, values] of Object.entries(SUPPORTED_VALUES)) {
    const value = getSetting(name)
    if (value !== undefined && !values.includes(value))
      throw invalid(
        `${name} (or ${getVariableName(name)}) must be one of ${values.join(', ')}. For verified TLS, write ?sslmode=verify-full`,
      )
  }

  const { mode, advice: modeAdvice } = parseMode(parameters, invalid)
  const binding = getSetting('channel_binding')
  const namedRoot = getSetting('sslrootcert')
  // A mode that falls back to plaintext gains nothing from a check of the certificate.
  const usesDefaultRoot =
    namedRoot === undefined && (/^(?:require|verify-)/.test(mode) || binding === 'require')
  const defaultRoot = usesDefaultRoot ? findDefaultTlsFile('root.crt') : undefined
  const root = namedRoot ?? defaultRoot
  const tlsAttempts = getTlsAttempts(mode, binding, root)
  const sslnegotiation = getSetting('sslnegotiation')
  if (sslnegotiation === 'direct' && tlsAttempts.includes(false))
    throw invalid('sslnegotiation=direct needs TLS; write sslmode=verify-full')
  if (!hasTcpAddress || !tlsAttempts.some(Boolean))
    return { tlsAttempts, tlsFiles: [], sslnegotiation }

  // A public CA signs a certificate for anyone, so only the host name would identify the server.
  if (root === undefined && tlsAttempts.includes(VERIFY_CA))
    throw invalid(
      'sslmode=verify-ca needs the certificate of your CA; add sslrootcert=ca.pem, or write sslmode=verify-full',
    )
  const ca = root === 'system' ? undefined : root
  const crl = getSetting('sslcrl') ?? (ca && findDefaultTlsFile('root.crl'))
  const passphrase = getOnlyValue(parameters, /^sslpassword$/, invalid)
  const { problem, ...clientPaths } = findClientCertificate(getSetting, passphrase, invalid)
  const paths = { ca, crl, ...clientPaths }
  const tlsFiles = (['ca', 'crl', 'cert', 'key'] as const).flatMap((option) => {
    const path = paths[option]
    if (path === undefined) return []
    checkCredentialPath('postgres', path)
    return [[option, resolve(path)] as const]
  })
  const advice = [
    binding === 'require' &&
      'Here, channel_binding=require means sslmode=verify-full; add sslrootcert=ca.pem, or remove channel_binding',
    modeAdvice,
    problem && `No client certificate was sent (${problem})`,
    defaultRoot &&
      `As in psql, the CA file is ${defaultRoot}; to use another, add sslrootcert=ca.pem, or sslrootcert=system for a public CA`,
  ]
  const verificationAdvice = advice.filter(Boolean).join('. ')
  return { tlsAttempts, tlsFiles, passphrase, sslnegotiation, verificationAdvice }
}

/** Returns the paths of the client's certificate and key, or why the default ones are not used. */
function findClientCertificate(
  getSetting: (name: string) => string | undefined,
  passphrase: string | undefined,
  invalid: UrlErrorFactory,
): { readonly cert?: string; readonly key?: string | undefined; readonly problem?: string } {
  if (getSetting('sslcertmode') === 'disable') return {}
  const cert = getSetting('sslcert') ?? findDefaultTlsFile('postgresql.crt')
  const key = getSetting('sslkey') ?? findDefaultTlsFile('postgresql.key')
  if (key === undefined && getSetting('sslcert') !== undefined)
    // In a URL for Prisma, `sslcert` is the CA certificate.
    throw invalid('sslcert needs sslkey; for the certificate of a CA, write sslrootcert')
  // Either default file is useless without the other.
  if (!cert || !key) return { key: getSetting('sslkey') }
  if (getSetting('sslcert') ?? getSetting('sslkey')) return { cert, key }
  // The default files may be for another server, and `psql` would ask for the key's passphrase.
  try {
    readCredentialFile('postgres', 'cert', cert)
    readCredentialFile('postgres', 'key', key, passphrase)
    return { cert, key }
  } catch (error) {
    return { problem: getErrorMessage(error) }
  }
}

/** Returns the `sslmode` that applies, and an explanation if it is stricter than in `psql`. */
function parseMode(
  parameters: readonly QueryParameter[],
  invalid: UrlErrorFactory,
): { readonly mode: string; readonly advice?: string } {
  const hasPair = (pattern: RegExp): boolean =>
    parameters.some((pair) => pattern.test(pair.join('=')))
  const mode = getStrictestMode(parameters, invalid)
  if (hasPair(/^ssl=(?:true|1)$/))
    return {
      mode: 'verify-full',
      advice:
        'Here, ssl=true means sslmode=verify-full; add sslrootcert=ca.pem, or to accept any certificate, replace it with sslmode=require',
    }
  if (mode !== undefined) return { mode }
  // As in `pg`, a URL that has TLS settings but no mode asks for verified TLS.
  if (hasPair(/^ssl(?:rootcert=|cert=|key=|crl=|negotiation=direct)/))
    return {
      mode: 'verify-full',
      advice:
        'Here, TLS parameters without a mode mean sslmode=verify-full; to verify less, add sslmode=require',
    }
  const environment = ['sslmode', 'ssl']
    .map((name) => [name, readVariable(name) ?? ''] as const)
    .filter(([, value]) => value !== '')
  return { mode: getStrictestMode(environment, invalid) ?? 'prefer' }
}

/**
 * Returns the strictest mode that `sslmode` and `ssl` name. A URL that several drivers share can
 * have both.
 *
 * Unlike `psql`, the Node.js drivers verify the certificate with `ssl=true`, and holdfast must not
 * be less secure than the application that shares its URL.
 */
function getStrictestMode(
  parameters: readonly QueryParameter[],
  invalid: UrlErrorFactory,
): string | undefined {
  const knownModes = [...SSL_MODES.keys()]
  const modes = parameters.flatMap(([name, value]) => {
    if (name !== 'sslmode' && name !== 'ssl') return []
    if (name === 'ssl' && /^(?:false|0)$/.test(value)) return []
    if (name === 'ssl' && /^(?:true|1)$/.test(value)) return ['verify-full']
    if (SSL_MODES.has(value)) return [value]
    throw invalid(
      `${name} (or ${getVariableName(name)}) has an unknown value; sslmode must be one of ${knownModes.join(', ')}`,
    )
  })
  return knownModes.findLast((mode) => modes.includes(mode))
}
