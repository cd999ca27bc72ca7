/** Formats jobs for operators: their last success, their current run, and the next step. */
import type { JobRun, JobSkip, JobStatus } from '../primitives/job.ts'
import { formatElapsed, quoteForShell, stripControlChars } from '../util/format.ts'
import { formatParticipantOwner, getSuggestedUrl } from './format-lock.ts'
import { formatColumns } from './terminal.ts'

/** Formats an instant in UTC, because the reader of a cron mail may be in another time zone. */
function formatInstant(at: Date): string {
  return at.toISOString().replace(/\.\d+Z$/, 'Z')
}

/** Formats an instant with its age, as in `2026-03-01T03:00:12Z (3h 0m ago)`. */
function formatWithAge(at: Date): string {
  const ageMs = Date.now() - at.getTime()
  const age = ageMs > -1000 ? `${formatElapsed(ageMs)} ago` : `in ${formatElapsed(-ageMs)}`
  return `${formatInstant(at)} (${age})`
}

function formatRunTime({ startedAt }: JobRun): string {
  return formatElapsed(Date.now() - startedAt.getTime())
}

/** Builds the `holdfast reset` command, or `undefined` if the name has invisible characters. */
export function suggestResetCommand(name: string): string | undefined {
  if (stripControlChars(name) !== name) return undefined
  const url = getSuggestedUrl()
  const options = url === undefined ? '' : ` --url ${quoteForShell(url)}`
  // A name that looks like an option must come last, after `--`.
  return name.startsWith('-')
    ? `holdfast reset${options} -- ${quoteForShell(name)}`
    : `holdfast reset ${quoteForShell(name)}${options}`
}

/** Says why a call did not run its command. */
export function describeSkip(name: string, skip: JobSkip): string {
  const subject = `"${stripControlChars(name)}"`
  const owner = formatParticipantOwner(skip)
  if (skip.status === 'running')
    return `${subject} is running: ${owner} started it at ${formatWithAge(skip.startedAt)}`
  const command = suggestResetCommand(name)
  return (
    `${subject} is done: ${owner} finished it at ${formatWithAge(skip.finishedAt)}. ` +
    `The next period starts at ${formatInstant(skip.period.end)}` +
    (command === undefined ? '' : `. To run it again before then: ${command}`)
  )
}

/** Describes an overdue run and its consequence. */
export function describeOverdueRun(name: string, run: JobRun): string {
  return `"${stripControlChars(name)}" is overdue: ${formatParticipantOwner(run)} has been running it for ${formatRunTime(run)}, and no other run can start until it ends`
}

/** Summarizes a job, as in `running for 3:07` or `done, due in 9h 0m`. */
function describeState({ currentRun, lastSuccess }: JobStatus): string {
  if (currentRun)
    return `${currentRun.isOverdue ? 'overdue, ' : ''}running for ${formatRunTime(currentRun)}`
  if (!lastSuccess) return 'due'
  const dueInMs = lastSuccess.period.end.getTime() - Date.now()
  return dueInMs > 0
    ? `done, due in ${formatElapsed(dueInMs)}`
    : `became due ${formatElapsed(-dueInMs)} ago`
}

/** Formats a job for `holdfast show`, with the command that lets it run again. */
export function formatJobDetails(job: JobStatus): string {
  const { name, lastSuccess, currentRun } = job
  const rows = [['state', describeState(job)]]
  if (currentRun?.isOverdue) rows.push(['note', 'no other run can start until this one ends'])
  if (!lastSuccess) return formatColumns([...rows, ['last success', 'none recorded']])
  const { period, startedAt, finishedAt } = lastSuccess
  const duration = formatElapsed(finishedAt.getTime() - startedAt.getTime())
  rows.push(
    ['last success', `${formatWithAge(finishedAt)}, took ${duration}`],
    ['done by', formatParticipantOwner(lastSuccess)],
    ['period', `${formatInstant(period.start)} to ${formatInstant(period.end)}`],
  )
  const command = suggestResetCommand(name)
  if (command !== undefined && !currentRun) rows.push(['run again', command])
  return formatColumns(rows)
}

/** Formats the table of jobs for `holdfast ls`. */
export function formatJobTable(jobs: readonly JobStatus[]): string {
  const rows = jobs.map((job) => [
    stripControlChars(job.name),
    describeState(job),
    job.lastSuccess ? formatWithAge(job.lastSuccess.finishedAt) : 'none recorded',
    job.lastSuccess ? formatParticipantOwner(job.lastSuccess) : '',
  ])
  return formatColumns([['JOB', 'STATE', 'LAST SUCCESS', 'DONE BY'], ...rows], '')
}

/** Converts a job for `--json`, where `kind` distinguishes it from the locks in the same array. */
export function toJobJson({ name, lastSuccess, currentRun }: JobStatus): object {
  return { name, kind: 'job', lastSuccess: lastSuccess ?? null, currentRun: currentRun ?? null }
}
