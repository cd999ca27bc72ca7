/**
 * Reads the code and the message of any thrown value.
 *
 * It avoids `instanceof Error`: in Jest, each test file has its own `Error` class, and Node's
 * errors are not instances of it.
 */

/** The code of an error, such as `'ENOENT'`. */
export function getErrorCode(thrown: unknown): string | undefined {
  const code = (thrown as { readonly code?: unknown } | null | undefined)?.code
  return typeof code === 'string' ? code : undefined
}

/** Whether an error means that another client holds the lock. */
export function isLockBusyError(thrown: unknown): boolean {
  return getErrorCode(thrown) === 'LOCK_BUSY'
}

/**
 * Whether an error indicates a bug, or an object that is not a real driver client, and so says
 * nothing about the server. A network error of `fetch` is also a `TypeError`. It has a cause in
 * Node.js, and a system error code in Bun. In Deno, it may have only its message.
 */
export function isProgrammingError(thrown: unknown): boolean {
  const { name = '', message, cause } = (thrown ?? {}) as Partial<Error>
  if (!/^(?:Type|Range|Reference)Error$/.test(name) || cause !== undefined) return false
  return (
    !/^E(?!RR_)/.test(getErrorCode(thrown) ?? '') && !String(message).endsWith('from connection')
  )
}

/**
 * Returns the message of an error. For an `AggregateError`, such as a failure to connect to several
 * addresses, it joins the messages of the inner errors.
 */
export function getErrorMessage(thrown: unknown): string {
  const { message, errors } = (thrown ?? {}) as {
    readonly message?: unknown
    readonly errors?: unknown
  }
  if (Array.isArray(errors) && errors.length > 0)
    return [...new Set(errors.map(getErrorMessage))].join('; ')
  if (typeof message === 'string') return message
  // `String` throws for an object without a prototype.
  return typeof thrown === 'object' && thrown && !('toString' in thrown)
    ? '[object]'
    : String(thrown)
}
