import { escapeControlChars, redactTokens } from '../util/escape.ts'
import { getErrorCode, getErrorMessage } from './error-info.ts'
import { BackendError, HoldfastError } from './errors.ts'

/** Bounds a long chain of causes, and ends a cyclic one. */
const MAX_CAUSES = 8
const MAX_MESSAGE_LENGTH = 2000
const MAX_FRAMES = 100
/** A secret and its name, as in a connection string, JSON, a printed object or an HTTP header. */
const SECRET_SETTING_PATTERN =
  /(password ?= ?|;pwd=|password\\?": ?|password: (?=['"])|authorization: \w+ )(?:'[^']*'?|\\?"(?:\\.|[^"])*"?|[^\s&;]+)/gi

/**
 * Describes an application's error and its causes for the log, as in
 * `fetch failed; caused by: connect ECONNREFUSED 10.0.0.1:443`. It never throws. It reads only
 * messages and codes, because drivers keep commands and credentials in other fields.
 */
export function formatError(thrown: unknown): string {
  let text = 'an unreadable error'
  try {
    text = readMessage(thrown)
    let error = thrown
    // A `BackendError` quotes the safe part of its cause. The rest may echo an owner token.
    for (let depth = 0; depth < MAX_CAUSES && !(error instanceof BackendError); depth += 1) {
      error = (Object(error) as Partial<Error>).cause
      if (error === undefined || error === null) break
      const message = readMessage(error)
      if (!text.includes(message)) text += `; caused by: ${message}`
      const code = error instanceof HoldfastError ? '' : (getErrorCode(error) ?? '')
      if (!text.includes(code)) text += ` (${toLogLine(code, 100)})`
    }
  } catch {
    // A getter has thrown. The messages up to that error are still worth logging.
  }
  return text
}

function readMessage(error: unknown): string {
  if (error instanceof HoldfastError) return error.message
  const { status } = Object(error) as { status?: unknown }
  return toLogLine(getErrorMessage(error))
    // A cause may be an HTTP response, or a summary of one.
    .replace(/^\[object \w+]$/, (tag) => (typeof status === 'number' ? `status ${status}` : tag))
    // Redis and MongoDB echo a rejected command.
    .replace(/(?:, with args beginning with:| to execute command \{).*/, '')
}

/** Turns an application's text into one short line, without passwords and tokens. */
export function toLogLine(text: string, maxLength: number = MAX_MESSAGE_LENGTH): string {
  // The cut comes first, because some patterns are quadratic. It may split a secret, so the start of
  // a token is dropped, and the patterns for passwords also match up to the end.
  const head =
    text.length > maxLength ? `${text.slice(0, maxLength).replace(/\.[\w-]{1,21}$/, '.')}…` : text
  return escapeControlChars(
    redactTokens(head)
      .replaceAll(/(:\/\/[^\s:/]*:)\S+(?=@|…$)/g, '$1…')
      .replaceAll(/(:\/\/)[^\s:/]+(?=@|…$)/g, '$1…')
      .replaceAll(SECRET_SETTING_PATTERN, '$1…')
      .replaceAll(/[\t\n\r]+/g, ' '),
  )
}

/** Returns where an error was thrown, unless it is one of holdfast's, whose message says enough. */
export function getStackFrames(error: unknown): string | undefined {
  try {
    const { stack, message = '' } = Object(error) as Partial<Error>
    if (typeof stack !== 'string' || error instanceof HoldfastError) return undefined
    // The stack starts with the message, whose lines may look like frames. Some remain if the
    // message was changed afterwards, so the frames are redacted too.
    const frames = stack.replace(`: ${message}\n`, '\n').match(/^ +at .*$/gm) ?? []
    const lines = frames.slice(0, MAX_FRAMES).map((frame) => toLogLine(frame))
    return lines.join('\n') || undefined
  } catch {
    // A getter has thrown, and the failure is logged without its stack.
    return undefined
  }
}
