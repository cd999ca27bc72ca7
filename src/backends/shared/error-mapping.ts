/**
 * What an error of a server means. Each backend has a table of signs. One rule decides about all other errors:
 *
 * A server that answers with an error will answer the next try in the same way. So the error ends a new request, unless it is known to pass.
 * If there was no answer, the next try may get one.
 */
import type { BackendErrorCode } from '../../errors.ts'
import { BackendError } from '../../errors.ts'
import { otherFormat } from './errors.ts'
import { messageOf } from '../../util/error-info.ts'

/** The first sign that is found in the code and the message of an error, with a space between them, says what it means. */
export type Sign = readonly [sign: RegExp, code: BackendErrorCode, advice?: string]

/** Errors of sockets and files that never pass by themselves. Few people understand what OpenSSL says, so its text comes last. */
const FOR_GOOD: readonly Sign[] = [
  [
    /wrong version number|packet length too long|does not support SSL/,
    'INVALID_CONFIG',
    'this server does not speak TLS on this port; check the port, or connect without TLS if the network is safe',
  ],
  // An alert comes from the server.
  [
    /SSL alert number/,
    'INVALID_CONFIG',
    'the server refuses this client; it may want a certificate, or allow only some IP addresses, as MongoDB Atlas does',
  ],
  [
    /altnames/,
    'INVALID_CONFIG',
    "the server's certificate is for another host; use a host name from the certificate in the address",
  ],
  [
    /certificate (?:has expired|is not yet valid)/,
    'INVALID_CONFIG',
    "the server's certificate has expired or is not valid yet; renew it, or check the clock of this machine",
  ],
  [
    /certificate|SSL routines/i,
    'INVALID_CONFIG',
    "the server's certificate is not trusted; if it comes from your own certificate authority, set NODE_EXTRA_CA_CERTS",
  ],
  [/, open '/, 'INVALID_CONFIG', 'a file cannot be read'],
]

/** What servers and the proxies before them say when they cannot answer now. */
const PASSES =
  /too many (?:connections|clients|requests|sessions)|max(?:imum)? (?:number|clients)|time(?:d )?out|try again|retry|temporar|unavailable|shut(?:ting )?down|start(?:ing )?up|in progress|interrupted|busy|overload|not (?:yet )?(?:ready|available|serving|prepared)|connection (?:was )?(?:refused|reset|lost|closed)/i

/** The program is wrong, or got an object that only looks like a client. */
const BUG = /^(?:Type|Range|Reference)Error$/

interface Reading {
  readonly signs: readonly Sign[]
  /** How the server or the client names the error. It is not shown. */
  readonly code?: string | number | undefined
  /** Default: the message of the error. */
  readonly message?: string
  /** The server has sent this error. */
  readonly isAnswer: boolean
}

/** Whether another try will get the same error, by its message. */
export function isForGood(said: string): boolean {
  return FOR_GOOD.some(([sign]) => sign.test(said))
}

/** Turns an error of a client into an error of the contract. A `BackendError` stays as it is. */
export function failure(
  kind: string,
  cause: unknown,
  { signs, code = '', message = messageOf(cause), isAnswer }: Reading,
): BackendError {
  if (cause instanceof BackendError) return cause
  const said = message.replace(/\.$/, '') || String(code)
  const other = otherFormat(kind, said)
  if (other) return other
  const isFinal =
    (isAnswer && !PASSES.test(said)) || BUG.test((cause as Error | undefined)?.name ?? '')
  const rest: Sign = [/^/, isFinal ? 'UNKNOWN' : 'UNAVAILABLE']
  const text = `${code} ${said}`.trim()
  const found = [...signs, ...FOR_GOOD, rest].find(([sign]) => sign.test(text))!
  const [, known, advice] = found
  const whole =
    advice === undefined
      ? said
      : FOR_GOOD.includes(found)
        ? `${advice} (${said})`
        : `${said}; ${advice}`
  return new BackendError(known, `${kind}: ${whole}`, { cause })
}
