/** The table of jobs, with the schedule, the state, the last success and last failure of each. */
import type { JSX } from 'preact'
import { formatCount, formatElapsed } from '../../util/format.ts'
import { MINUTE_MS } from '../../util/time-units.ts'
import type { DashboardSnapshot, JobDisplayState, JobRow } from '../api-types.ts'
import { LockLink, LockName, StateIcon, serverNow } from './state.tsx'

/** The number of jobs shown before the table is expanded. */
const COLLAPSED_JOB_COUNT = 6
const PROBLEM_STATES: readonly JobDisplayState[] = ['overdue', 'missed', 'failing']

const formatDate = (at: number): string => new Date(at).toString()

/** Formats the time of a past event. It is in the future if a clock is wrong. */
function formatAge(at: number): string {
  const ageMs = serverNow() - at
  return ageMs > -MINUTE_MS
    ? `${formatElapsed(ageMs)} ago`
    : `${formatElapsed(-ageMs)} in the future`
}

function State({ state, run, nextAt }: JobRow): JSX.Element {
  const hasProblem = PROBLEM_STATES.includes(state)
  const activity = run && `running for ${formatElapsed(serverNow() - run.since)}`
  return (
    <div>
      <p title={run?.owner}>
        {hasProblem && <em class="bad">{state}</em>}
        {hasProblem && run && ', '}
        {state === 'idle' ? state : activity}
      </p>
      {nextAt !== undefined && (
        <small title={formatDate(nextAt)}>
          {nextAt > serverNow() ? `next in ${formatElapsed(nextAt - serverNow())}` : 'due now'}
        </small>
      )}
    </div>
  )
}

function LastSuccess({ lastSuccess }: JobRow): JSX.Element {
  if (!lastSuccess) return <div class="quiet">no recorded success</div>
  const { owner, startedAt, finishedAt } = lastSuccess
  return (
    <div>
      <p title={formatDate(finishedAt)}>succeeded {formatAge(finishedAt)}</p>
      <small>
        took {formatElapsed(finishedAt - startedAt)} on <bdi>{owner}</bdi>
      </small>
    </div>
  )
}

function LastFailure({ state, lastFailure }: JobRow): JSX.Element | null {
  if (!lastFailure) return null
  const { owner, attempt, finishedAt, reason } = lastFailure
  return (
    <div class={state === 'failing' ? '' : 'quiet'}>
      <p title={formatDate(finishedAt)}>
        attempt {attempt} failed {formatAge(finishedAt)} on <bdi>{owner}</bdi>
      </p>
      <small class={state === 'failing' ? 'bad' : ''}>
        <bdi>{reason}</bdi>
      </small>
    </div>
  )
}

function JobList({ jobs }: Pick<DashboardSnapshot, 'jobs'>): JSX.Element {
  return (
    <ul>
      {jobs.map((job) => {
        const { key, name, state, schedule, run } = job
        return (
          <li key={key}>
            <div>
              <p>
                <StateIcon state={state} />{' '}
                {run ? (
                  <LockLink lockKey={key}>
                    <LockName text={name} />
                  </LockLink>
                ) : (
                  <LockName text={name} />
                )}
              </p>
              <small class="schedule">{schedule}</small>
            </div>
            <State {...job} />
            <LastSuccess {...job} />
            <LastFailure {...job} />
          </li>
        )
      })}
    </ul>
  )
}

export function Jobs({
  jobs,
  matchingJobCount,
  jobWarning,
}: DashboardSnapshot): JSX.Element | null {
  if (jobs.length === 0 && jobWarning === undefined) return null
  const rest = jobs.slice(COLLAPSED_JOB_COUNT)
  return (
    <section class="jobs">
      <h2>Jobs</h2>
      {jobWarning !== undefined && <p class="bad">{jobWarning}</p>}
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
