/** The timeline's rows for jobs, with the schedule, the runs and the next step of each. */
import type { JSX } from 'preact'
import { formatCount } from '../../util/format.ts'
import type { DashboardSnapshot, JobRow, TimelineJob } from '../api-types.ts'
import { isStuck } from '../api-types.ts'
import { describeNextStep, describeOperation, formatAge, formatRunTime } from './job-text.tsx'
import { LockName, StateIcon } from './state.tsx'
import { HolderSummary, RowLink, createRowMarks } from './timeline.tsx'
import type { TimelineMark, TimeWindow } from './track.tsx'
import { Track } from './track.tsx'

/** The number of jobs shown before the list is expanded. */
const COLLAPSED_JOB_COUNT = 6

/** Describes the pause, or else the attempt that explains the job's state. */
function describeLatest({ state, pause, lastSuccess, lastFailure }: JobRow): string {
  if (pause) return `paused ${describeOperation(pause)}`
  if (state === 'failing' && lastFailure)
    return `attempt ${lastFailure.attempt} failed ${formatAge(lastFailure.finishedAt)}: ${lastFailure.reason}`
  if (!lastSuccess) return 'no recorded success'
  return `succeeded ${formatAge(lastSuccess.finishedAt)}, took ${formatRunTime(lastSuccess)} on ${lastSuccess.owner}`
}

/** Marks the last success and the last failure, which may have been too short for a poll to see. */
function createAttemptMarks({ lastSuccess, lastFailure }: JobRow): TimelineMark[] {
  const marks: TimelineMark[] = []
  if (lastSuccess)
    marks.push({ class: 'bar calm', from: lastSuccess.startedAt, to: lastSuccess.finishedAt })
  if (lastFailure)
    marks.push({ class: 'cross at-end', from: lastFailure.finishedAt, title: lastFailure.reason })
  return marks
}

interface JobItemProps {
  readonly job: TimelineJob
  readonly window: TimeWindow
}

function JobItem({ job, window }: JobItemProps): JSX.Element {
  const { name, state, schedule, lock } = job
  const marks = [...createAttemptMarks(job), ...createRowMarks(lock, window)]
  return (
    <li>
      <RowLink row={lock}>
        <span class="who">
          <span>
            <StateIcon state={isStuck(lock.state) ? lock.state : state} /> <LockName text={name} />{' '}
            <small>
              <span class={state}>{state}</span> job
            </small>
          </span>
          {lock.holder ? <HolderSummary {...lock} /> : <small class="schedule">{schedule}</small>}
        </span>
        <span class="runs">
          <Track marks={marks} holdsPerBucket={lock.holdsPerBucket} window={window} />
          <small>
            <bdi>{describeLatest(job)}</bdi>
          </small>
        </span>
        <span class="next">
          <span>{describeNextStep(job)}</span>
          {lock.waiterCount > 0 && <b>{formatCount(lock.waiterCount)} waiting</b>}
        </span>
      </RowLink>
    </li>
  )
}

export function Jobs({ jobs, matchingJobCount, from, to }: DashboardSnapshot): JSX.Element | null {
  if (jobs.length === 0) return null
  const items = jobs.map((job) => <JobItem key={job.key} job={job} window={{ from, to }} />)
  return (
    <div class="jobs">
      <ul class="rows">{items.slice(0, COLLAPSED_JOB_COUNT)}</ul>
      {jobs.length > COLLAPSED_JOB_COUNT && (
        <details>
          <summary>{formatCount(matchingJobCount - COLLAPSED_JOB_COUNT)} more</summary>
          <ul class="rows">{items.slice(COLLAPSED_JOB_COUNT)}</ul>
          {matchingJobCount > jobs.length && <p>Search to find the other jobs.</p>}
        </details>
      )}
    </div>
  )
}
