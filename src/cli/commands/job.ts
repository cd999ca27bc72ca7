/** `holdfast job pause|resume|trigger|remove NAME`: the operations on a scheduled job. */
import { describeNextStep } from '../../admin/next-step.ts'
import { assessJob } from '../../admin/status.ts'
import { describeOwner, formatOwner } from '../../core/request/owner-info.ts'
import type { Locks } from '../../locks.ts'
import { getDependencies } from '../../locks.ts'
import { triggerJob, waitForTriggeredAttempt } from '../../jobs/operations.ts'
import { toJobAttempt } from '../../jobs/records.ts'
import { describeJobFailure } from '../../jobs/status.ts'
import type { JobStatus } from '../../jobs/types.ts'
import { MAX_TIMER_MS } from '../../runtime/runtime.ts'
import { onAbort } from '../../util/abort.ts'
import { getErrorCode } from '../../util/error-info.ts'
import { formatDuration, stripControlChars } from '../../util/format.ts'
import { withoutRetries } from '../../admin/admin.ts'
import type { CliCommand } from '../args.ts'
import { COMMON_OPTIONS, DURATION_HELP, defineCommand } from '../args.ts'
import type { ExitStatus } from '../exit.ts'
import { formatInstant, formatPlanned, suggestJobCommand, toJobJson } from '../format-job.ts'
import { withLockClient } from '../open-client.ts'
import { logInfo, printResult } from '../output.ts'
import { checkNameIsNotToken } from '../token.ts'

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
  summary: 'run a job now',
  description: [
    'Ask for one more attempt at the latest occurrence of the job NAME, even if that has succeeded or the job is paused. Then wait until a replica has started it, and print which one. If the job is already running, the triggered run starts after that run ends.',
    'If no replica starts it in time, the trigger stays pending for up to a week, and the exit code is still 0. The job then runs as soon as a replica starts, or holdfast run --cron is called for it. holdfast job pause cancels it.',
    'With --json, the output is the status of the job, as in holdfast show, plus the field started, which is the attempt that has started, or null.',
    DURATION_HELP,
  ],
  options: {
    wait: { short: 'w', value: 'DURATION', help: 'how long to wait for the start; default: 20s' },
    ...REASON_OPTION,
    ...COMMON_OPTIONS,
  },
  examples: [{ text: "repeat today's report", line: 'holdfast job trigger report' }],
  execute: ({ values: { url, reason, wait = DEFAULT_TRIGGER_WAIT_MS }, positional: name }) =>
    operate(url, name, async (locks) => {
      const scope = getDependencies(locks)
      const signal = AbortSignal.timeout(Math.min(Math.ceil(wait), MAX_TIMER_MS))
      // An outage must not outlast a short --wait.
      onAbort(signal, () => scope.client.retrier.stop())
      const triggerId = await triggerJob(scope, name, { reason })
      const progress = setTimeout(
        () => logInfo(`triggered; waiting up to ${formatDuration(wait)} for a replica to start it`),
        PROGRESS_DELAY_MS,
      )
      // The trigger is stored, so a failed poll must not invite a retry, which could run it twice.
      const record = await waitForTriggeredAttempt(scope, name, triggerId, signal).catch(() => {})
      clearTimeout(progress)
      const job = await tryInspect(locks, name)
      if (!record) return { text: describeUnstartedTrigger(job), job, started: null }
      const { finishedAt: _, error, ...started } = toJobAttempt(record)
      const where = describeOwner(started.owner)
      const run = `attempt ${started.attempt} for ${formatInstant(started.scheduledAt)}`
      const failure =
        record.type === 'failed' ? `, and has failed (${describeJobFailure({ error })})` : ''
      return { text: `has started on ${where}: ${run}${failure}`, job, started }
    }),
})

export const jobRemove: CliCommand = defineCommand({
  positional: 'NAME',
  summary: 'delete the records of a job',
  description: [
    'Delete the history of the job NAME, and any pause or pending trigger. Use it for a job that you have removed from the code, which would otherwise be listed as missed. A job that is still started comes back at once, and is not paused.',
  ],
  options: COMMON_OPTIONS,
  examples: [{ text: 'after its code is gone', line: 'holdfast job remove old-report' }],
  execute: ({ values: { url }, positional: name }) =>
    operate(url, name, async (locks) => {
      await locks.admin.removeJob(name)
      return { text: 'is removed', isRemoved: true }
    }),
})

/** `text` follows the job's name. The other fields, and those of `job`, are printed for `--json`. */
interface Report {
  readonly text: string
  readonly job?: JobStatus | undefined
}

async function operate<R extends Report>(
  url: string | undefined,
  name: string,
  perform: (locks: Locks) => Promise<R>,
): Promise<ExitStatus> {
  const { text, job, ...fields } = await withLockClient(url, perform).catch((error: unknown) => {
    if (getErrorCode(error) === 'JOB_NOT_FOUND') checkNameIsNotToken(name)
    throw error
  })
  printResult(`${stripControlChars(name)} ${text}\n`, {
    name,
    ...(job && toJobJson(assessJob(job))),
    ...fields,
  })
  return { code: 0 }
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

function describeUnstartedTrigger(job: JobStatus | undefined): string {
  if (job && !job.pendingTrigger) return 'was triggered, and the trigger is no longer pending'
  const cause =
    describeCurrentRun(job, 'has to end first') ||
    '. It stays pending until a replica or holdfast run --cron serves it'
  return `is triggered, but has not started${cause}`
}
