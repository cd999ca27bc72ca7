/** The words for what a job does next. The CLI and the dashboard's page share them. */

/** The fields that decide what a job does next. `T` is a point in time. */
interface JobPlan<T> {
  readonly pendingTrigger: object | undefined
  readonly pause: object | undefined
  readonly nextRetry: { at: T; attempt: number; maxAttempts: number } | undefined
  readonly nextAt: T | undefined
  readonly hasGivenUp: boolean
}

/**
 * Says what a job does next, as in `attempt 2 of 3 in 1m 05s` or `gave up; next in 3h 0m`.
 *
 * @param formatTime - Returns a phrase such as `in 3h 0m` or `at 14:05`.
 */
export function describeNextStep<T>(job: JobPlan<T>, formatTime: (at: T) => string): string {
  const { pendingTrigger, pause, nextRetry, hasGivenUp, nextAt } = job
  if (pendingTrigger) return 'triggered, not started yet'
  if (pause) return 'paused'
  if (nextRetry)
    return `attempt ${nextRetry.attempt} of ${nextRetry.maxAttempts} ${formatTime(nextRetry.at)}`
  if (nextAt === undefined) return ''
  return hasGivenUp ? `gave up; next ${formatTime(nextAt)}` : formatTime(nextAt)
}
