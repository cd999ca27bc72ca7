/** `holdfast job pause|resume|trigger|remove NAME`: the operations on a scheduled job. */

import { withoutRetries } from '../../admin/admin.ts'
import { describeNextStep } from '../../admin/next-step.ts'
import { assessJob } from '../../admin/status.ts'
import { describeOwner, formatOwner } from '../../core/request/format-owner.ts'
import { getErrorCode, getErrorMessage } from '../../errors/error-info.ts'
import { followTrigger, type TriggerProgress } from '../../jobs/follow.ts'
import { triggerJob } from '../../jobs/operations.ts'
import { toJobAttempt } from '../../jobs/records.ts'
import { describeJobFailure } from '../../jobs/status.ts'
import type { JobAttempt, JobStatus } from '../../jobs/types.ts'
import { getDependencies, type Locks } from '../../locks.ts'
import { MAX_TIMER_MS } from '../../runtime/runtime.ts'
import { onAbort } from '../../util/abort.ts'
import { formatDuration } from '../../util/format.ts'
import { type CliCommand, COMMON_OPTIONS, defineCommand, DURATION_HELP } from '../args.ts'
import { EXIT_CODE, type ExitStatus, getExitCode, usageError } from '../exit.ts'
import { formatInstant, formatPlanned, suggestJobCommand, toJobJson } from '../format-job.ts'
import { checkUnknownName } from '../misplaced-url.ts'
import { withLockClient } from '../open-client.ts'
import { logInfo, printResult } from '../output.ts'

/** A replica on a server without notifications polls every 15 s. */
const DEFAULT_TRIGGER_WAIT_MS = 20_000
/** Most triggers have started by then, and need no progress message. */
const PROGRESS_DELAY_MS = 2000

const PAUSE_JSON_HELP =
  'With --json, the output is the status of the job, as in holdfast show, plus the field wasPaused.'
const REASON_OPTION = {
  reason: { value: 'TEXT', help: 'why, for holdfast show and the dashboard' },
} as const

export const jobPause: CliCommand = defineCommand({
  positional: 'NAME',
  makesChange: true,
  summary: 'pause a job',
  description: [
    'Pause the job NAME until holdfast job resume. Replicas neither start nor retry it, and holdfast run --cron skips it. Only a later holdfast job trigger overrides the pause.',
    'A run in progress continues. To stop it, use holdfast release --request.',
    PAUSE_JSON_HELP,
  ],
  options: { ...REASON_OPTION, ...COMMON_OPTIONS },
  examples: [
    { text: 'during an outage', line: "holdfast job pause invoices --reason 'provider outage'" },
  ],
  execute: ({ values: { url, reason }, positional: name }) =>
    operate(url, name, async (locks) => {
      const wasPaused = !(await locks.admin.pauseJob(name, { reason }))
      const job = await tryInspect(locks, name)
      const advice = `. To resume it: ${suggestJobCommand('resume', name)}`
      const state = wasPaused ? 'was already paused' : 'is paused'
      return { text: `${state}${describeCurrentRun(job, 'continues')}${advice}`, job, wasPaused }
    }),
})

export const jobResume: CliCommand = defineCommand({
  positional: 'NAME',
  makesChange: true,
  summary: 'resume a paused job',
  description: [
    'End the pause of the job NAME. The occurrences during the pause are skipped. To catch up on the latest one, use holdfast job trigger.',
    PAUSE_JSON_HELP,
  ],
  options: COMMON_OPTIONS,
  examples: [{ text: 'after the outage', line: 'holdfast job resume invoices' }],
  execute: ({ values: { url }, positional: name }) =>
    operate(url, name, async (locks) => {
      const wasPaused = await locks.admin.resumeJob(name)
      const job = await tryInspect(locks, name)
      const nextStep = job ? `; next: ${describeNextStep(job, formatPlanned)}` : ''
      return { text: `${wasPaused ? 'is resumed' : 'was not paused'}${nextStep}`, job, wasPaused }
    }),
})

export const jobTrigger: CliCommand = defineCommand({
  positional: 'NAME',
  makesChange: true,
  summary: 'run a job now',
  description: [
    'Ask for one more attempt at the latest occurrence of the job NAME, even if that has succeeded or the job is paused. Then wait until a replica has started it.',
    'If the job is already running, the triggered run starts after that run ends. If the attempt has failed by the time that its start is reported, the exit code is 1.',
    'With --follow, wait for the outcome of the attempt. The exit code is 0 only after a success. It is 1 after a failure or a cancelled trigger, and 75 if --wait elapses first.',
    'Without --follow, if no replica starts it in time, the trigger stays pending for up to a week, and the exit code is still 0. The job then runs as soon as a replica starts, or holdfast run --cron is called for it. holdfast job pause cancels it.',
    'With --json, the output is the status of the job, as in holdfast show, plus the field started, which is the attempt that has started, or null, and the field outcome, which is succeeded, failed or null.',
    'TIME is a past occurrence with its zone, such as 2027-01-05T02:00+01:00. A call of holdfast run --cron serves an earlier occurrence only if the latest one is done.',
    DURATION_HELP,
  ],
  options: {
    'scheduled-at': { value: 'TIME', help: 'run this occurrence, instead of the latest' },
    follow: { short: 'f', help: 'wait for the outcome, and exit with 1 if the run fails' },
    wait: {
      short: 'w',
      value: 'DURATION',
      help: 'how long to wait; default: 20s, or no limit with --follow',
    },
    ...REASON_OPTION,
    ...COMMON_OPTIONS,
  },
  examples: [
    { text: "repeat today's report", line: 'holdfast job trigger report' },
    {
      text: 'repeat a night, and wait for it',
      line: 'holdfast job trigger report --scheduled-at 2027-01-05T02:00Z --follow',
    },
  ],
  execute: ({ values, positional: name }) =>
    operate(values.url, name, async (locks) => {
      const { reason, follow, 'scheduled-at': scheduledAt } = values
      const { wait = follow ? Infinity : DEFAULT_TRIGGER_WAIT_MS } = values
      const dependencies = getDependencies(locks)
      const signal = wait > MAX_TIMER_MS ? undefined : AbortSignal.timeout(Math.ceil(wait))
      // An outage must not outlast a short --wait.
      if (signal) onAbort(signal, () => dependencies.client.retrier.stop())
      const trigger = await triggerJob(dependencies, name, { reason, scheduledAt }).catch(nameFlag)
      const limit = signal ? ` up to ${formatDuration(wait)}` : ''
      const goal = follow ? 'its outcome' : 'a replica to start it'
      const notice = setTimeout(
        () => logInfo(`triggered; waiting${limit} for ${goal}`),
        PROGRESS_DELAY_MS,
      )
      let progress: TriggerProgress = { stage: 'pending' }
      let unfinishedCode: number = EXIT_CODE.lockHeld
      try {
        for await (progress of followTrigger(dependencies, name, trigger, signal))
          if (progress.stage !== 'pending' && (progress.stage !== 'started' || !follow)) break
      } catch (error) {
        logInfo(`the trigger is stored, but cannot be followed: ${getErrorMessage(error)}`)
        unfinishedCode = getExitCode(error)
      }
      clearTimeout(notice)
      const job = await tryInspect(locks, name)
      const report = describeProgress(progress, job)
      if (report.outcome)
        return { ...report, job, code: report.outcome === 'failed' ? EXIT_CODE.jobFailed : 0 }
      // The trigger is stored, so only --follow may invite a retry, which could run it twice.
      const code = progress.stage === 'gone' ? EXIT_CODE.jobFailed : unfinishedCode
      return { ...report, job, code: follow ? code : 0 }
    }),
})

export const jobRemove: CliCommand = defineCommand({
  positional: 'NAME',
  makesChange: true,
  summary: 'delete the records of a job',
  description: [
    'Delete the history of the job NAME, and any pause or pending trigger. Use it for a job that you have removed from the code, which would otherwise be listed as missed. A job that is still started comes back at once, is not paused, and waits for its next occurrence.',
  ],
  options: COMMON_OPTIONS,
  examples: [{ text: 'after its code is gone', line: 'holdfast job remove old-report' }],
  execute: ({ values: { url }, positional: name }) =>
    operate(url, name, async (locks) => {
      await locks.admin.removeJob(name)
      return { text: 'is removed', isRemoved: true }
    }),
})

/** `text` follows the job's name. Further fields, and those of `job`, are printed for `--json`. */
interface Report {
  readonly text: string
  readonly job?: JobStatus | undefined
  /** The exit code, if it is not 0. */
  readonly code?: number
}

async function operate<R extends Report>(
  url: string | undefined,
  name: string,
  perform: (locks: Locks) => Promise<R>,
): Promise<ExitStatus> {
  const {
    text,
    job,
    code = 0,
    ...fields
  } = await withLockClient(url, perform).catch((error: unknown) => {
    if (getErrorCode(error) === 'JOB_NOT_FOUND') checkUnknownName(name)
    throw error
  })
  printResult(`${name} ${text}\n`, {
    name,
    ...(job && toJobJson(assessJob(job))),
    ...fields,
  })
  return { code }
}

/** Only the report depends on this, so a failed lookup must not change the exit code. */
function tryInspect(locks: Locks, name: string): Promise<JobStatus | undefined> {
  return withoutRetries(locks.admin)
    .inspectJob(name)
    .catch(() => undefined)
}

function describeCurrentRun(job: JobStatus | undefined, verb: string): string {
  const owner = job?.currentRun && formatOwner(job.currentRun.owner)
  return owner ? `; the run in progress on ${owner} ${verb}` : ''
}

function nameFlag(error: unknown): never {
  const message = getErrorMessage(error)
  if (!message.startsWith('scheduledAt ')) throw error
  throw usageError(message.replace('scheduledAt', '--scheduled-at'))
}

interface TriggerReport extends Report {
  readonly started: Omit<JobAttempt, 'finishedAt' | 'error'> | null
  readonly outcome: 'succeeded' | 'failed' | null
}

function describeProgress(
  { stage, attempt }: TriggerProgress,
  job: JobStatus | undefined,
): TriggerReport {
  if (!attempt) return { text: describeUnstartedTrigger(stage, job), started: null, outcome: null }
  const { finishedAt: _, error, ...started } = toJobAttempt(attempt)
  const run = `attempt ${started.attempt} for ${formatInstant(started.scheduledAt)}`
  const text = `has started on ${describeOwner(started.owner)}: ${run}`
  if (stage === 'started') return { text, started, outcome: null }
  if (stage === 'succeeded') return { text: `${text}, and has succeeded`, started, outcome: stage }
  const retry =
    job?.nextRetry && !attempt.isRerun ? `; next: ${describeNextStep(job, formatPlanned)}` : ''
  const failure = `${text}, and has failed (${describeJobFailure({ error })})${retry}`
  return { text: failure, started, outcome: 'failed' }
}

function describeUnstartedTrigger(stage: 'pending' | 'gone', job: JobStatus | undefined): string {
  if (stage === 'gone')
    return 'was triggered, and the trigger is no longer pending. Its outcome is unknown: a pause cancels a trigger, and a removal deletes its records'
  if (job && !job.pendingTrigger) return 'was triggered, and the trigger is no longer pending'
  const cause =
    describeCurrentRun(job, 'has to end first') ||
    '. It stays pending until a replica or holdfast run --cron serves it'
  return `is triggered, but has not started${cause}`
}
