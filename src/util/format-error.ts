import { BackendError, HoldfastError } from '../errors.ts'
import { getErrorCode, getErrorMessage } from './error-info.ts'
import { stripControlChars } from './format.ts'

/** Bounds a long chain of causes, and ends a cyclic one. */
const MAX_CAUSES = 8
const MAX_MESSAGE_LENGTH = 2000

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
      if (!text.includes(message))
        text += `; caused by: ${stripControlChars(message.replaceAll('\n', ' '))}`
      const code = error instanceof HoldfastError ? '' : (getErrorCode(error) ?? '')
      if (!text.includes(code)) text += ` (${stripControlChars(code.slice(0, 100))})`
    }
  } catch {
    // A getter has thrown. The messages up to that error are still worth logging.
  }
  return text
}

/** Replaces anything that could be the token of a detached lease. */
export function redactTokens(text: string): string {
  return text.replaceAll(/\d{1,16}\.[\w-]{22}[\w.-]*/g, '<token>')
}

function readMessage(error: unknown): string {
  if (error instanceof HoldfastError) return error.message
  const { status } = Object(error) as { status?: unknown }
  return redactTokens(getErrorMessage(error))
    // A cause may be an HTTP response, or a summary of one.
    .replace(/^\[object \w+]$/, (tag) => (typeof status === 'number' ? `status ${status}` : tag))
    .replaceAll(/(:\/\/[^\s:/]*:)\S{1,4096}@/g, '$1…@')
    .replaceAll(/(password=)(?:'[^']*'|"[^"]*"|[^\s&;]+)/gi, '$1…')
    // Redis and MongoDB echo a rejected command.
    .replace(/(?:, with args beginning with:| to execute command \{).*/s, '')
    .slice(0, MAX_MESSAGE_LENGTH)
}

/** Returns where an error was thrown, unless it is one of holdfast's, whose message says enough. */
export function getStackFrames(error: unknown): string | undefined {
  const { stack } = Object(error) as Partial<Error>
  if (typeof stack !== 'string' || error instanceof HoldfastError) return undefined
  return stack.match(/^ +at .*$/gm)?.join('\n')
}
