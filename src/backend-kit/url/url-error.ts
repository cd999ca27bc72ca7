/** Reports malformed URLs. */

import { BackendError } from '../../errors/errors.ts'

/** Creates the error for a malformed URL from a description of the problem. */
export type UrlErrorFactory = (problem: string) => Error

/**
 * Returns a factory for errors about `url`. The errors show only its scheme.
 *
 * In a malformed URL, any part may belong to the password. For example, in
 * `redis://:p@ss/word@host`, `ss` would be parsed as the host and `word@host` as the database, so
 * quoting either would leak the password into logs.
 */
export function createUrlErrorFactory(url: string): UrlErrorFactory {
  const scheme = /^[a-z][a-z0-9+.-]{0,31}:(?:\/\/)?/.exec(url)?.[0] ?? ''
  return (text) => new BackendError('INVALID_CONFIG', `${scheme}…: ${text}`)
}

/** Percent-decodes one part of a URL. */
export function decodeUrlPart(text: string, createUrlError: UrlErrorFactory): string {
  try {
    return decodeURIComponent(text)
  } catch {
    throw createUrlError('a % in the URL is not percent-encoded; write %25 for a percent sign')
  }
}
