/**
 * Maps driver and server errors to `BackendError`. Each backend supplies a table of rules. For
 * errors that match no rule:
 *
 * - An error reply from the server is permanent, unless its message is known to be transient.
 * - A missing reply is transient.
 */

import { getErrorMessage, isProgrammingError } from '../errors/error-info.ts'
import { BackendError, type BackendErrorCode } from '../errors/errors.ts'
import { ConnectionError, type ConnectionProblem, parseVersionError } from './errors.ts'
import { readCredentialFile } from './read-credential-file.ts'

/**
 * Maps errors to a code, with optional advice for the user. The pattern is matched against the
 * error's message, after a built-in backend's error code and a space. The first matching rule wins.
 *
 * @example
 * ```ts
 * import type { ErrorRule } from 'holdfast/store'
 *
 * export const rules: ErrorRule[] = [[/HTTP 403/, 'PERMISSION_DENIED', 'allow writes to locks/']]
 * ```
 */
export type ErrorRule = readonly [pattern: RegExp, code: BackendErrorCode, advice?: string]

type ConnectionRule = readonly [...ErrorRule, problem?: ConnectionProblem]

/** Permanent TLS and file errors. OpenSSL's messages are cryptic, so the advice is shown first. */
const PERMANENT_RULES: readonly ConnectionRule[] = [
  [
    /wrong version number|packet length too long|does not support SSL/,
    'INVALID_CONFIG',
    'this server does not support TLS on this port; check the port, or connect without TLS if the network is safe',
  ],
  // A TLS alert is sent by the server, so the server's certificate is not the problem. These four
  // may not name their cause: handshake failure, bad certificate, internal error and certificate
  // required (RFC 8446, section 6).
  [
    /SSL alert number (?:40|42|80|116)\b/,
    'INVALID_CONFIG',
    'the server rejected the TLS handshake; it may require a client certificate (for etcd, add cert=me.crt&key=me.key to the URL), or allow only some IP addresses, as MongoDB Atlas does',
  ],
  [
    /altnames/,
    'INVALID_CONFIG',
    "the server's certificate is for another host; use a host name from the certificate in the URL",
    'wrong-host',
  ],
  [
    /certificate (?:has expired|is not yet valid)/,
    'INVALID_CONFIG',
    "the server's certificate has expired or is not valid yet; renew it, or check the clock of this machine",
  ],
  [
    /key values mismatch/i,
    'INVALID_CONFIG',
    "this client's certificate and key do not belong together; use the key for which the certificate was issued",
  ],
  [
    /(?:PEM|DECODER|asn1 encoding) routines|bad decrypt/,
    'INVALID_CONFIG',
    "this client's certificate or key cannot be decoded; use PEM files, and a key without a passphrase",
  ],
  [
    /self.signed certificate|unable to (?:get|verify) .*certificate|certificate (?:signature failure|is not trusted)/,
    'INVALID_CONFIG',
    "the server's certificate is not trusted; if it comes from your own certificate authority, correct the CA file in the URL, or if it has none, set NODE_EXTRA_CA_CERTS",
    'untrusted-certificate',
  ],
  // The cause of any other TLS error is unknown, so its own message stands alone. The word may
  // also be part of a host name.
  [/(?<![\w.-])certificate(?![\w-]|\.\w)|SSL routines/i, 'INVALID_CONFIG'],
  [/, open '/, 'INVALID_CONFIG', 'a file cannot be read'],
]

/** Messages with which servers and proxies report a transient failure. */
const TRANSIENT_MESSAGE_PATTERN =
  /too many (?:connections|clients|requests|sessions)|max(?:imum)? (?:number|clients)|time(?:d )?out|try again|retry|temporar|unavailable|shut(?:ting )?down|start(?:ing )?up|in progress|interrupted|busy|overload|not (?:yet )?(?:ready|available|serving|prepared)|connection (?:was )?(?:refused|reset|lost|closed)/i

interface ErrorMappingOptions {
  readonly rules: readonly ErrorRule[]
  /**
   * The server's or driver's error code. Used for matching, and shown only if there is no message.
   */
  readonly code?: string | number | undefined
  /**
   * The error text to match against the rules and to show to the user.
   *
   * @defaultValue the error's own message
   */
  readonly message?: string
  /** Whether the error is a reply from the server, rather than a network or driver failure. */
  readonly isServerReply: boolean
}

/** Whether a connection error message indicates a failure that a retry cannot fix. */
export function isPermanentConnectionError(message: string): boolean {
  return getPermanentRules(message).some(([pattern]) => pattern.test(message))
}

/** Returns the rules that can apply to a message. In a failed lookup, only a host name could match. */
function getPermanentRules(message: string): readonly ConnectionRule[] {
  return message.includes('getaddrinfo ') ? [] : PERMANENT_RULES
}

/** Converts a driver error to a `BackendError`. A `BackendError` is returned unchanged. */
export function toBackendError(
  kind: string,
  cause: unknown,
  { rules, code = '', message = getErrorMessage(cause), isServerReply }: ErrorMappingOptions,
): BackendError {
  if (cause instanceof BackendError) return cause
  const detail = message.replace(/\.$/, '') || String(code)
  const formatMismatch = parseVersionError(kind, detail)
  if (formatMismatch) return formatMismatch
  const isPermanent =
    (isServerReply && !TRANSIENT_MESSAGE_PATTERN.test(detail)) || isProgrammingError(cause)
  const fallbackRule: ErrorRule = [/^/, isPermanent ? 'UNKNOWN' : 'UNAVAILABLE']
  const codeAndMessage = `${code} ${detail}`.trim()
  const rule = [...rules, ...getPermanentRules(detail), fallbackRule].find(([pattern]) =>
    pattern.test(codeAndMessage),
  )!
  const [, errorCode, advice, problem]: ConnectionRule = rule
  let fullMessage = detail
  if (advice !== undefined)
    fullMessage = PERMANENT_RULES.includes(rule) ? `${advice} (${detail})` : `${detail}; ${advice}`
  if (problem === 'untrusted-certificate') fullMessage += describeUnusableExtraCa()
  if (problem) return new ConnectionError(errorCode, `${kind}: ${fullMessage}`, { cause, problem })
  return new BackendError(errorCode, `${kind}: ${fullMessage}`, { cause })
}

/** Node reads this file by itself, and ignores it if it cannot parse it. */
function describeUnusableExtraCa(): string {
  const path = process.env['NODE_EXTRA_CA_CERTS']
  try {
    if (path) readCredentialFile('NODE_EXTRA_CA_CERTS', 'ca', path)
    return ''
  } catch (error) {
    return `. ${getErrorMessage(error)}`
  }
}
