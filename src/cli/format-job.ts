/** Formats jobs for operators: their schedule, their latest outcomes, and the next step. */
import { describeJobFailure } from '../primitives/job/status.ts'
import type { JobAttempt, JobOperation, JobRun } from '../primitives/job/types.ts'
import type { JobSkip, JobStatus } from '../primitives/job/types.ts'
import { formatElapsed, quoteForShell, stripControlChars } from '../util/format.ts'
import { formatParticipantOwner, getSuggestedUrl } from './format-lock.ts'
import { formatColumns } from './terminal.ts'

/** Formats an instant in UTC, because the reader of a cron mail may be in another time zone. */
export function formatInstant(at: Date): string {
  return at.toISOString().replace(/\.\d+Z$/, 'Z')
}

/** Formats the distance to an instant, as in `3h 0m ago` or `in 2:30`. */
function formatRelative(at: Date): string {
  const ageMs = Date.now() - at.getTime()
  return ageMs > -1000 ? `${formatElapsed(ageMs)} ago` : `in ${formatElapsed(-ageMs)}`
}

/** Formats an instant with its age, as in `2026-03-01T03:00:12Z (3h 0m ago)`. */
function formatWithAge(at: Date): string {
  return `${formatInstant(at)} (${formatRelative(at)})`
}

function formatRunTime({ startedAt }: JobRun): string {
  return formatElapsed(Date.now() - startedAt.getTime())
}

/** Builds a `holdfast job` command, or `undefined` if the name has invisible characters. */
export function suggestJobCommand(verb: 'resume' | 'trigger', name: string): string | undefined {
  if (stripControlChars(name) !== name) return undefined
  const url = getSuggestedUrl()
  const options = url === undefined ? '' : ` --url ${quoteForShell(url)}`
  // A name that looks like an option must come last, after `--`.
  return name.startsWith('-')
    ? `holdfast job ${verb}${options} -- ${quoteForShell(name)}`
    : `holdfast job ${verb} ${quoteForShell(name)}${options}`
}

/** Formats a pause or a trigger, as in `at … (2:10 ago) by web-1 pid 7 (ann): provider outage`. */
function describeOperation(operation: JobOperation): string {
  const { requestedAt, reason } = operation
  const why = reason === undefined ? '' : `: ${reason}`
  return `at ${formatWithAge(requestedAt)} by ${formatParticipantOwner(operation)}${why}`
}

/** Says what a job does next, as in `attempt 2 of 3 at …`, `gave up until …` or `paused`. */
export function describeNextStep(job: JobStatus, isShort = false): string {
  const { pendingTrigger, pause, nextRetry, hasGivenUp, nextAt } = job
  const format = isShort ? formatRelative : (at: Date) => `at ${formatWithAge(at)}`
  if (pendingTrigger) return 'triggered, not started yet'
  if (pause) return 'paused'
  if (nextRetry)
    return `attempt ${nextRetry.attempt} of ${nextRetry.maxAttempts} ${format(nextRetry.at)}`
  if (!nextAt) return ''
  if (!hasGivenUp) return isShort ? format(nextAt) : formatWithAge(nextAt)
  return isShort ? `gave up; next ${format(nextAt)}` : `gave up until ${formatWithAge(nextAt)}`
}

/** Says why a call did not run its command. */
export function describeSkip(name: string, skip: JobSkip): string {
  const subject = `"${stripControlChars(name)}"`
  const owner = formatParticipantOwner(skip)
  if (skip.status === 'running')
    return `${subject} is running: ${owner} started it at ${formatWithAge(skip.startedAt)}`
  const command = suggestJobCommand(skip.status === 'paused' ? 'resume' : 'trigger', name)
  if (skip.status === 'paused')
    return `${subject} was paused ${describeOperation(skip)}${command ? `. To resume it: ${command}` : ''}`
  return (
    `${subject} is done: ${owner} finished it at ${formatWithAge(skip.finishedAt)}. ` +
    `The next occurrence is at ${formatInstant(skip.dueAt)}` +
    (command === undefined ? '' : `. To allow one more run before then: ${command}`)
  )
}

/** Describes an overdue run and its consequence. */
export function describeOverdueRun(name: string, run: JobRun): string {
  return `"${stripControlChars(name)}" is overdue: ${formatParticipantOwner(run)} has been running it for ${formatRunTime(run)}, and no other run can start until it ends`
}

/** Returns what an operator must look into. Capitals stand out in a pipe or a mail, too. */
function listProblems({ isFailing, isMissed, currentRun }: JobStatus): string[] {
  const problems = { FAILING: isFailing, MISSED: isMissed, OVERDUE: currentRun?.isOverdue }
  return Object.entries(problems).flatMap(([problem, isPresent]) => (isPresent ? problem : []))
}

/** Summarizes a job, as in `ok`, `MISSED` or `FAILING, running for 3:07`. */
function describeState(job: JobStatus): string {
  const parts = listProblems(job)
  if (job.pause) parts.push('PAUSED')
  if (job.currentRun) parts.push(`running for ${formatRunTime(job.currentRun)}`)
  return parts.join(', ') || 'ok'
}

/** Returns the rows of `holdfast show` for the last success or failure. */
function describeAttempt(title: string, outcome: JobAttempt | undefined): string[][] {
  if (!outcome) return [[title, 'none recorded']]
  const { scheduledAt, attempt, isTriggered, startedAt, finishedAt } = outcome
  return [
    [title, formatWithAge(finishedAt)],
    [
      '  run',
      `attempt ${attempt} for ${formatInstant(scheduledAt)}${isTriggered ? ', triggered' : ''}`,
    ],
    ['  started', `${formatInstant(startedAt)} by ${formatParticipantOwner(outcome)}`],
  ]
}

/** Formats a job for `holdfast show`, with the command that resumes or triggers it. */
export function formatJobDetails(job: JobStatus): string {
  const { name, schedule, nextAt, dueAt, lastSuccess, lastFailure, currentRun } = job
  const { pause, pendingTrigger } = job
  const rows = [['state', describeState(job)]]
  if (pause) rows.push(['paused', describeOperation(pause)])
  if (pendingTrigger) rows.push(['triggered', describeOperation(pendingTrigger)])
  if (currentRun?.isOverdue) rows.push(['note', 'no other run can start until this one ends'])
  if (schedule && nextAt && dueAt) {
    rows.push(['schedule', schedule], ['next', describeNextStep(job)])
    if (dueAt < nextAt) rows.push(['due since', formatWithAge(dueAt)])
  }
  rows.push(
    ...describeAttempt('last success', lastSuccess),
    ...describeAttempt('last failure', lastFailure),
  )
  if (lastFailure) rows.push(['  cause', describeJobFailure(lastFailure)])
  const command = suggestJobCommand(pause ? 'resume' : 'trigger', name)
  if (command !== undefined) rows.push([pause ? 'resume' : 'run now', command])
  return formatColumns(rows)
}

/** Formats the table of jobs for `holdfast ls`. Those with a problem come first. */
export function formatJobTable(jobs: readonly JobStatus[]): string {
  const hasProblem = (job: JobStatus): number => Number(listProblems(job).length > 0)
  const rows = jobs
    .toSorted((a, b) => hasProblem(b) - hasProblem(a))
    .map((job) => {
      const { name, schedule = '', lastSuccess, lastFailure } = job
      return [
        stripControlChars(name),
        describeState(job),
        schedule,
        describeNextStep(job, true),
        lastSuccess ? formatRelative(lastSuccess.finishedAt) : 'none',
        lastFailure
          ? `${formatRelative(lastFailure.finishedAt)}: ${describeJobFailure(lastFailure)}`
          : 'none',
      ]
    })
  const header = ['JOB', 'STATE', 'SCHEDULE', 'NEXT', 'LAST SUCCESS', 'LAST FAILURE']
  return formatColumns([header, ...rows], '')
}

/** Converts a job for `--json`, where `kind` distinguishes it from the locks in the same array. */
export function toJobJson({ name, ...status }: JobStatus): object {
  const fields = Object.entries(status).map(([key, value]) => [key, value ?? null])
  return { name, kind: 'job', ...Object.fromEntries(fields) }
}
