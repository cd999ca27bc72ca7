/** A job's part of the detail panel: its schedule, its latest outcomes and its buttons. */
import type { JSX } from 'preact'
import type { JobAction, JobRow, PageJobAttempt } from '../api-types.ts'
import {
  describeNextStep,
  describeOperation,
  formatAge,
  formatDayAndTime,
  formatRunTime,
} from './job-text.tsx'
import { StateIcon, page, post, showFeedback } from './state.tsx'

const TEXTS_BY_ACTION = {
  pause: { button: 'Pause', sending: 'Pausing…', done: 'Paused. A run in progress continues.' },
  resume: { button: 'Resume', sending: 'Resuming…', done: 'Resumed.' },
  trigger: { button: 'Run now', sending: 'Triggering…', done: 'Triggered.' },
}

async function submitAction({ key, name }: JobRow, action: JobAction, reason = ''): Promise<void> {
  const { sending, done } = TEXTS_BY_ACTION[action]
  showFeedback(key, sending)
  try {
    // `name` is escaped for display, while the key has the exact name.
    const params = { name: key.slice(key.indexOf(' ') + 1), action, reason }
    const response = await post('job-action', params)
    showFeedback(key, response.ok ? done : `Could not ${action} ${name}: ${await response.text()}`)
  } catch {
    showFeedback(key, `${name} may or may not have changed: the dashboard is not responding.`)
  }
  page.changed(true)
}

function Actions({ job }: { readonly job: JobRow }): JSX.Element {
  const action = job.pause ? 'resume' : 'pause'
  const pauseOrResume = (event: JSX.TargetedSubmitEvent<HTMLFormElement>): void => {
    event.preventDefault()
    const reason = event.currentTarget.querySelector('input')?.value
    void submitAction(job, action, reason)
  }
  return (
    <form onSubmit={pauseOrResume}>
      {/* The key clears the reason once the job is paused. */}
      <input
        key={action}
        hidden={action === 'resume'}
        class="reason"
        aria-label="Reason for pausing"
        placeholder="Reason for pausing (optional)"
        maxLength={200}
      />
      <p class="acts">
        <button type="submit">{TEXTS_BY_ACTION[action].button}</button>
        <button type="button" onClick={() => void submitAction(job, 'trigger')}>
          {TEXTS_BY_ACTION.trigger.button}
        </button>
      </p>
      <p class="does">
        Run now repeats the latest occurrence, even if it has succeeded or the job is paused.
      </p>
    </form>
  )
}

interface AttemptProps {
  readonly attempt: (PageJobAttempt & { readonly reason?: string }) | undefined
}

function Attempt({ attempt }: AttemptProps): JSX.Element {
  if (!attempt) return <>none</>
  const { finishedAt, owner, reason } = attempt
  return (
    <>
      {formatDayAndTime(finishedAt)} ({formatAge(finishedAt)}), attempt {attempt.attempt}
      <small>
        {/* A failure may be a crash, whose time is unknown. */}
        {reason === undefined && `took ${formatRunTime(attempt)} `}on <bdi>{owner}</bdi>
      </small>
      <bdi class="cause">{reason}</bdi>
    </>
  )
}

interface JobDetailProps {
  readonly job: JobRow
  readonly allowsChanges: boolean
}

export function JobDetail({ job, allowsChanges }: JobDetailProps): JSX.Element {
  const { state, schedule, nextAt, nextRetry, pause, pendingTrigger, lastSuccess, lastFailure } =
    job
  const nextRunAt = nextRetry?.at ?? nextAt
  const facts = {
    Paused: pause && <bdi>{describeOperation(pause)}</bdi>,
    Triggered: pendingTrigger && <bdi>{describeOperation(pendingTrigger)}</bdi>,
    Schedule: schedule,
    'Next run': pause ? 'none until it is resumed' : nextRunAt && formatDayAndTime(nextRunAt),
    'Last success': <Attempt attempt={lastSuccess} />,
    'Last failure': <Attempt attempt={lastFailure} />,
  }
  // The state and the next step may both be "paused".
  const status = [...new Set([state, describeNextStep(job)])].filter(Boolean).join(', ')
  return (
    <>
      <p class="say">
        <StateIcon state={state} /> <b>{status}</b>
      </p>
      <dl class={`job-facts ${state}`}>
        {Object.entries(facts)
          .filter(([, fact]) => fact)
          .map(([name, fact]) => (
            <div key={name}>
              <dt>{name}</dt>
              <dd>{fact}</dd>
            </div>
          ))}
      </dl>
      {allowsChanges && <Actions job={job} />}
    </>
  )
}
