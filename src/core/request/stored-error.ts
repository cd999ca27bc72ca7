import { toLogLine } from '../../errors/format-error.ts'
import { toSafeString } from './format-owner.ts'

/** The length up to which the name, the code and the message of an error are stored. */
const MAX_ERROR_FIELD_LENGTH = 200

/** Describes a thrown value for the server. It may be anything, and so may a stored description. */
export function toStoredError(
  thrown: unknown,
  includesMessage: boolean,
): { readonly name: string; readonly code?: string; readonly message?: string } {
  const fields = Object(thrown) as Partial<Record<'name' | 'code' | 'message', unknown>>
  const [name, code, message] = [
    fields.name,
    fields.code,
    includesMessage && (fields.message ?? thrown),
  ]
    .map((value) => (typeof value === 'string' ? toLogLine(value) : value))
    .map((value) => toSafeString(value).slice(0, MAX_ERROR_FIELD_LENGTH))
  return { name: name || 'Error', ...(code && { code }), ...(message && { message }) }
}
