import { BackendError } from '../errors/errors.ts'

/**
 * The server has replied to a batch of writes with an error that one document may have caused, for
 * example by being locked. Any of the writes may have been applied. Each document repeats its
 * commands with a request of its own, so that only the one at fault fails.
 */
export class InterruptedBatchError extends BackendError {
  constructor(cause: BackendError) {
    super('UNAVAILABLE', cause.message, { cause })
  }
}
