/** `holdfast ls [PREFIX]`: prints the locks that have holders or waiters, and the jobs. */

import { isatty } from 'node:tty'
import { describeUnlistedLocks, type LockStatus } from '../../admin/admin.ts'
import {
  type AssessedLock,
  assessJob,
  assessLocks,
  describeLastFailure,
} from '../../admin/status.ts'
import { STATUSES, compareStatuses, needsAttention } from '../../admin/statuses.ts'
import { describeOwner } from '../../core/request/format-owner.ts'
import { isDetachedOwner, isForeignOwner, type Participant } from '../../core/request/owner-info.ts'
import { getErrorMessage } from '../../errors/error-info.ts'
import { findJobRun } from '../../jobs/status.ts'
import type { JobStatus } from '../../jobs/types.ts'
import type { Locks } from '../../locks.ts'
import { compareByName } from '../../util/compare-by-name.ts'
import { escapeControlChars } from '../../util/escape.ts'
import { formatElapsed, formatLimits, formatPermits } from '../../util/format.ts'
import { type CliCommand, COMMON_OPTIONS, defineCommand } from '../args.ts'
import { assessSelectedLocks } from '../assess-selected-locks.ts'
import { describeOverdueRun, formatJobTable, toJobJson } from '../format-job.ts'
import {
  EXPLANATION_WIDTH,
  describeDeadlock,
  describeDetachedLease,
  describeReleaseSteps,
  describeUnresponsiveHolders,
  formatStatus,
  toLockJson,
} from '../format-lock.ts'
import { checkUnknownName } from '../misplaced-url.ts'
import { withLockClient } from '../open-client.ts'
import { formatResult, logInfo, printOrThrow } from '../output.ts'
import { describePrefixedNames } from '../prefixed-names.ts'
import { formatColumns, formatName, wrapText } from '../terminal.ts'

export const ls: CliCommand = defineCommand({
  positional: '[PREFIX]',
  summary: 'list held locks, and jobs',
  description: [
    'List each lock with its status, its holders, how long they have held it, and the number of waiters. Locks that need attention come first, with their status in capitals and an explanation below the table. With PREFIX, list only the names that start with it.',
    'Then list each job with its schedule, next attempt, last success and last failure. Jobs with a problem come first. A job is FAILING from a failed attempt until its next success, MISSED if an occurrence has had no attempt for a minute and does not wait for its turn, and OVERDUE if its run has taken 90% of the time between two occurrences. It is paused after holdfast job pause.',
    'An invisible character in a name is shown as its code point, such as ⟨200f⟩. In a pipe or a file, --quiet prints each name exactly as show, release and job accept it. Write -- before a name that starts with a dash.',
    'With --quiet, warnings still go to stderr, for example if the list may be incomplete.',
  ],
  options: {
    quiet: {
      short: 'q',
      help: 'print only the names of the locks, one per line',
    },
    ...COMMON_OPTIONS,
  },
  examples: [
    { text: 'all deploys', line: 'holdfast ls deploy/' },
    { text: 'in a script', line: 'held=$(holdfast ls -q migrate) && [ -z "$held" ] && echo idle' },
  ],
  async execute({ values: { url, quiet }, positional: prefix }) {
    const { queues, jobs, prefixHint, caveat } = await withLockClient(url, async (locks) => {
      const queues = await Array.fromAsync(locks.admin.list(prefix))
      const jobs = quiet ? [] : await listJobs(locks, prefix, queues)
      const isEmpty = queues.length === 0 && jobs.length === 0
      if (isEmpty) checkUnknownName(prefix)
      // The locks outside of the prefix can explain a deadlock, or a name that was not found.
      const mayReadOthers = prefix !== '' && !quiet
      const assessed = mayReadOthers
        ? await assessSelectedLocks(locks, queues)
        : assessLocks(queues)
      return {
        queues: assessed,
        caveat: describeUnlistedLocks(locks.admin),
        jobs: jobs.map((job) => assessJob(job, assessed)),
        prefixHint:
          isEmpty && mayReadOthers ? await describePrefixedNames(locks, prefix, true) : undefined,
      }
    })
    queues.sort((a, b) => compareStatuses(a.status, b.status) || compareByName(a, b))
    if (caveat) logInfo(caveat)
    const subject = prefix ? `no lock with the prefix "${prefix}"` : 'nothing'
    const finding = caveat ? `holdfast's clients hold ${subject}` : `${subject} is held`
    const emptyMessage = `${[finding, prefixHint].filter(Boolean).join('. ')}\n`
    const sections = [queues.length > 0 ? formatLockTable(queues) : emptyMessage]
    if (jobs.length > 0) sections.push(formatJobTable(jobs))
    if (quiet) printOrThrow([...new Set(queues.map(formatNameLine))].join(''))
    else
      printOrThrow(
        formatResult(sections.join('\n'), [...queues.map(toLockJson), ...jobs.map(toJobJson)]),
      )
    return { code: 0 }
  },
})

/**
 * Formats a line of `--quiet`. A script passes it to another command, so only a terminal gets
 * escapes. Another library's key can also have a control character, which no command accepts.
 */
function formatNameLine({ name }: LockStatus): string {
  return `${isatty(1) || /\p{Cc}/u.test(name) ? escapeControlChars(name) : name}\n`
}

/** Returns the jobs, ordered by name. */
async function listJobs(
  locks: Locks,
  prefix: string,
  queues: readonly LockStatus[],
): Promise<JobStatus[]> {
  const jobs: JobStatus[] = []
  try {
    for await (const job of locks.admin.listJobs(prefix)) jobs.push(job)
  } catch (error) {
    // One unreadable lock fails the listing of jobs, and the table of locks shows which one.
    if (queues.every((queue) => queue.error === undefined)) throw error
    logInfo(`some jobs are not listed: ${getErrorMessage(error)}`)
  }
  return jobs.sort(compareByName)
}

/** Formats the table of `holdfast ls`, and explains each status that needs attention once. */
export function formatLockTable(queues: readonly AssessedLock[]): string {
  const header = ['NAME', 'STATUS', 'HELD BY', 'FOR', 'WAITING', 'LEASE']
  const table = formatColumns([header, ...queues.flatMap(createRows)], '')
  const problems = queues.filter(({ status }) => needsAttention(status))
  const notes = [...Map.groupBy(problems, ({ status }) => status)].flatMap(([status, affected]) => [
    '',
    ...wrapText(`${formatStatus(status)}: ${STATUSES[status].explanation}`, EXPLANATION_WIDTH),
    ...[...affected.flatMap(describeCauses), ...describeReleaseSteps(affected)].map(
      (line) => `  ${escapeControlChars(line)}`,
    ),
  ])
  return [table, ...notes.map((line) => `${line}\n`)].join('')
}

/** Returns the facts about a lock's problems that the table has no column for. */
function describeCauses(queue: AssessedLock): string[] {
  if (queue.status === 'deadlock') return describeDeadlock(queue)
  if (queue.status === 'failing') return [`"${queue.name}": ${describeLastFailure(queue)}`]
  return [
    ...describeUnresponsiveHolders(queue),
    ...describeOverdueRuns(queue),
    ...describeMixedLimits(queue),
  ]
}

function describeOverdueRuns(queue: LockStatus): string[] {
  return queue.holders.flatMap((holder) => {
    const run = findJobRun(holder, Date.now())
    return run?.isOverdue ? describeOverdueRun(queue.name, run) : []
  })
}

function describeMixedLimits({ name, limits }: LockStatus): string[] {
  return limits.length > 1 ? [`"${name}" is in use with ${formatLimits(limits)}`] : []
}

function createRows(queue: AssessedLock): string[][] {
  const { holders, waiterCount, mayHaveMoreWaiters, error } = queue
  const name = formatName(queue.name)
  const status = formatStatus(queue.status)
  if (error !== undefined) return [[name, status, `cannot be read: ${error}`]]
  const waitersCell = waiterCount > 0 ? `${waiterCount}${mayHaveMoreWaiters ? '+' : ''}` : ''
  if (holders.length === 0) return [[name, status, '', '', waitersCell, '']]
  return holders.map((holder, index) => {
    const isForeign = isForeignOwner(holder.owner)
    return [
      ...(index === 0 ? [name, status] : ['', '']),
      [describeOwner(holder.owner), ...getHolderTags(queue, holder)].join(', '),
      isForeign ? '?' : formatElapsed(holder.heldMs ?? holder.ageMs),
      index === 0 ? waitersCell : '',
      formatLeaseCell(holder),
    ]
  })
}

function formatLeaseCell(holder: Participant): string {
  if (isForeignOwner(holder.owner)) return '?'
  return isDetachedOwner(holder.owner)
    ? describeDetachedLease(holder)
    : formatElapsed(holder.remainingMs)
}

/** Returns tags such as `shared`, `2 of 9` or `ended`. The holder of a plain mutex has none. */
function getHolderTags({ kind }: LockStatus, holder: Participant): string[] {
  const tags = {
    lock: holder.exclusive ? [] : ['shared'],
    semaphore: [formatPermits(holder) || 'semaphore'],
    election: ['leader'],
  }[kind]
  return holder.retained ? [...tags, 'ended'] : tags
}
