import { BackendError } from '../errors/errors.ts'

/**
 * Decides which errors a campaign outlasts.
 *
 * Until the server has queued or elected the candidate, an error points to a wrong configuration,
 * which the application must hear of. From then on, the configuration is known to work. All
 * candidates get the same errors, so one that ended a campaign would leave no candidate to lead.
 *
 * @param hasJoined - Whether the server has ever queued or elected this candidate.
 */
export function shouldRetryCampaign(error: unknown, hasJoined: boolean): error is BackendError {
  // `CLOSED` is no error of the server: the application has closed the backend.
  return hasJoined && error instanceof BackendError && error.code !== 'CLOSED'
}
