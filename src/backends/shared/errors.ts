/** Errors that every backend reports in the same words. */
import { BackendError } from '../../errors.ts'

/** The error of a backend that was closed. */
export function closed(kind: string): BackendError {
  return new BackendError('CLOSED', `${kind}: this backend was closed; create a new one`)
}

/**
 * The error for data written by a version of holdfast that is too old or too new for this one.
 *
 * @param what it is, and where
 * @param known the format that this version writes
 */
export function wrongFormat(what: string, found: number, known: number): BackendError {
  // It also reads the format after that.
  const first = `first install the last version that writes format ${Math.max(found, known) - 1}, everywhere`
  const formats = `${what} has format ${found}, and this version of holdfast writes format ${known}`
  const text = `${formats}. The two versions are more than one step apart: ${first} (docs/upgrading.md)`
  return new BackendError('INCOMPATIBLE_VERSION', text)
}

/** The same, if one of our own scripts or functions on a server threw the error. */
export function otherFormat(kind: string, said: string): BackendError | undefined {
  const [, found, known] = /HOLDFASTVERSION (\d+) (\d+)/.exec(said) ?? []
  return found === undefined
    ? undefined
    : wrongFormat(`${kind}: the queue of this lock`, Number(found), Number(known))
}
