/** Errors that all backends report with the same message. */

import { BackendError, type BackendErrorCode } from '../errors/errors.ts'

/** A likely reason for a failed connection, to which a backend can add its own advice. */
export type ConnectionProblem = 'protocol-mismatch' | 'wrong-host' | 'untrusted-certificate'

/** A failed connection, whose message has the advice that applies to all backends. */
export class ConnectionError extends BackendError {
  readonly problem: ConnectionProblem

  constructor(
    code: BackendErrorCode,
    message: string,
    { cause, problem }: { cause: unknown; problem: ConnectionProblem },
  ) {
    super(code, message, { cause })
    this.problem = problem
  }
}

/** Creates the error for a command that is sent after `close()`. */
export function closedError(kind: string): BackendError {
  return new BackendError('CLOSED', `${kind}: this backend was closed; create a new one`)
}

/**
 * Creates the error for data in a storage format that is too old or too new for this version.
 *
 * @param subject - Describes the data and its location.
 * @param foundFormat - The format of the data.
 * @param ownFormat - The format that this version writes.
 */
export function versionError(
  subject: string,
  foundFormat: number,
  ownFormat: number,
): BackendError {
  // Each holdfast version also reads the storage format after the one it writes. Advise upgrading
  // through the version that writes the format just before the newer of the two.
  const advice = `first install the last version that writes format ${Math.max(foundFormat, ownFormat) - 1}, everywhere`
  const problem = `${subject} has format ${foundFormat}, and this version of holdfast writes format ${ownFormat}`
  const message = `${problem}. The two versions are more than one step apart: ${advice} (docs/production.md)`
  return new BackendError('INCOMPATIBLE_VERSION', message)
}

/**
 * Returns an `INCOMPATIBLE_VERSION` error if `message` is a format mismatch raised by holdfast's
 * server-side scripts or functions.
 */
export function parseVersionError(kind: string, message: string): BackendError | undefined {
  const [, foundFormat, ownFormat] = /HOLDFASTVERSION (\d+) (\d+)/.exec(message) ?? []
  return foundFormat === undefined
    ? undefined
    : versionError(`${kind}: the queue of this lock`, Number(foundFormat), Number(ownFormat))
}
