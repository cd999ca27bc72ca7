/** The table of jobs, with the state and the last success of each. */
import type { JSX } from 'preact'
import { formatCount, formatElapsed } from '../../util/format.ts'
import type { DashboardSnapshot, JobRow } from '../api-types.ts'
import { LockLink, LockName, StateIcon, serverNow } from './state.tsx'

/** The number of jobs shown before the table is expanded. */
const COLLAPSED_JOB_COUNT = 6

function describeState({ run, lastSuccess }: JobRow): string {
  if (run)
    return `${run.isOverdue ? 'overdue, ' : ''}running for ${formatElapsed(serverNow() - run.since)}`
  const dueInMs = (lastSuccess?.dueAt ?? serverNow()) - serverNow()
  return dueInMs > 0
    ? `done, due in ${formatElapsed(dueInMs)}`
    : `became due ${formatElapsed(-dueInMs)} ago`
}

function LastSuccess({ lastSuccess }: JobRow): JSX.Element {
  if (!lastSuccess) return <small>no recorded success</small>
  const { owner, startedAt, finishedAt } = lastSuccess
  const ageMs = serverNow() - finishedAt
  // A success in the future is the sign of clock skew, which stops the job.
  const age =
    ageMs > -60_000 ? `${formatElapsed(ageMs)} ago` : `${formatElapsed(-ageMs)} in the future`
  return (
    <small title={new Date(finishedAt).toLocaleString()}>
      succeeded <b>{age}</b>, took {formatElapsed(finishedAt - startedAt)}, by <bdi>{owner}</bdi>
    </small>
  )
}

function JobList({ jobs }: Pick<DashboardSnapshot, 'jobs'>): JSX.Element {
  return (
    <ul>
      {jobs.map((job) => {
        const { key, name, run } = job
        const runState = run?.isOverdue ? 'overdue' : 'held'
        return (
          <li key={key}>
            <span title={name}>
              <StateIcon state={run ? runState : 'free'} />{' '}
              {run ? (
                <LockLink lockKey={key}>
                  <LockName text={name} />
                </LockLink>
              ) : (
                <LockName text={name} />
              )}
            </span>
            <span class={run?.isOverdue ? 'bad' : ''}>{describeState(job)}</span>
            <LastSuccess {...job} />
          </li>
        )
      })}
    </ul>
  )
}

export function Jobs({ jobs, matchingJobCount, jobError }: DashboardSnapshot): JSX.Element | null {
  if (jobs.length === 0 && jobError === undefined) return null
  const rest = jobs.slice(COLLAPSED_JOB_COUNT)
  return (
    <section class="jobs">
      <h2>Jobs</h2>
      {jobError !== undefined && <p class="bad">The last successes cannot be read: {jobError}</p>}
      <JobList jobs={jobs.slice(0, COLLAPSED_JOB_COUNT)} />
      {rest.length > 0 && (
        <details>
          <summary>{formatCount(matchingJobCount - COLLAPSED_JOB_COUNT)} more</summary>
          <JobList jobs={rest} />
          {matchingJobCount > jobs.length && <p>Search to find the other jobs.</p>}
        </details>
      )}
    </section>
  )
}
