import { type ErrorRule, toBackendError } from '../backend-kit/error-mapping.ts'
import { ArgumentTypeError, type BackendError } from '../errors/errors.ts'

/**
 * Converts an error of a store's driver to a `BackendError`, as the built-in backends do.
 *
 * @param kind - The store's `kind`, with which the message starts.
 * @param cause - The error. A `BackendError` is returned as it is.
 * @param rules - Patterns for the error's message. The first match gives the code and the advice.
 * @returns Without a match, `INVALID_CONFIG` for a TLS error, `UNKNOWN` for a bug such as a
 *   `TypeError`, and otherwise `UNAVAILABLE`.
 * @throws `TypeError` if `kind` is not a string, or `rules` is not an array.
 *
 * @example
 * ```ts
 * import { classifyError } from 'holdfast/store'
 *
 * export function rethrow(error: unknown): never {
 *   throw classifyError('kv', error, [[/HTTP 403/, 'PERMISSION_DENIED', 'allow writes to locks/']])
 * }
 * ```
 */
export function classifyError(
  kind: string,
  cause: unknown,
  rules: readonly ErrorRule[],
): BackendError {
  if (typeof kind !== 'string' || !Array.isArray(rules))
    throw new ArgumentTypeError("classifyError needs a kind and rules; pass ('kv', error, [])")
  return toBackendError(kind, cause, { rules, isServerReply: false })
}
