/** `holdfast ls [PREFIX]`: prints a table of the locks that have holders or waiters. */
import { styleText } from 'node:util'
import { stripControlChars, formatElapsed } from '../../util/format.ts'
import type { Participant } from '../../core/owner-info.ts'
import {
  isCompletedJob,
  isDetachedOwner,
  isForeignOwner,
  getSinceRenewalMsIfOverdue,
} from '../../core/owner-info.ts'
import type { LockStatus } from '../../locks.ts'
import type { CliCommand } from '../args.ts'
import { COMMON_OPTIONS, defineCommand } from '../args.ts'
import { warnIfDefaultBackend, withLockClient } from '../open-client.ts'
import {
  describeDetachedLease,
  describeUnresponsiveHolders,
  formatParticipantOwner,
} from '../format-lock.ts'
import { formatColumns, print } from '../terminal.ts'
import { printResult } from '../output.ts'
import { checkNameIsNotToken } from '../token.ts'

export const ls: CliCommand = defineCommand({
  positional: '[PREFIX]',
  summary: 'list the locks that are held',
  description: [
    'List each lock with its holders, how long they have held it, and the number of waiters. With PREFIX, list only the names that start with it.',
  ],
  options: { quiet: { short: 'q', help: 'print only the names, one per line' }, ...COMMON_OPTIONS },
  examples: [
    { text: 'all deploys', line: 'holdfast ls deploy/' },
    { text: 'in a script', line: 'if [ -z "$(holdfast ls -q migrate)" ]; then echo idle; fi' },
  ],
  async execute({ values: { url, quiet }, positional: prefix }) {
    const queues = await withLockClient(url, (locks) => Array.fromAsync(locks.list(prefix)))
    if (queues.length === 0) {
      checkNameIsNotToken(prefix)
      warnIfDefaultBackend(url)
    }
    queues.sort(
      (a, b) =>
        Number(hasOverdueHolder(b)) - Number(hasOverdueHolder(a)) || (a.name < b.name ? -1 : 1),
    )
    const emptyMessage = prefix
      ? `no lock with the prefix "${stripControlChars(prefix)}" is held\n`
      : 'nothing is held\n'
    if (quiet)
      print(1, [...new Set(queues.map(({ name }) => `${stripControlChars(name)}\n`))].join(''))
    else printResult(queues.length > 0 ? formatLockTable(queues) : emptyMessage, queues)
    return { code: 0 }
  },
})

/** Whether any holder has missed a renewal. */
function hasOverdueHolder({ holders }: LockStatus): boolean {
  return holders.some((holder) => getSinceRenewalMsIfOverdue(holder) !== undefined)
}

/** Formats the table of `holdfast ls`, followed by one line for each unresponsive holder. */
export function formatLockTable(queues: readonly LockStatus[]): string {
  const header = ['NAME', 'HELD BY', 'FOR', 'WAITING', 'LEASE']
  const table = formatColumns([header, ...queues.flatMap(createRows)], '')
  const notes = queues.flatMap(describeUnresponsiveHolders).map((line) => `${line}\n`)
  return [table, ...notes].join('')
}

function createRows(queue: LockStatus): string[][] {
  const { holders, waiterCount, mayHaveMoreWaiters, error } = queue
  const name = stripControlChars(queue.name)
  if (error !== undefined) return [[name, `cannot be read: ${stripControlChars(error)}`]]
  const waitersCell = waiterCount > 0 ? `${waiterCount}${mayHaveMoreWaiters ? '+' : ''}` : ''
  if (holders.length === 0) return [[name, '', '', waitersCell, '']]
  return holders.map((holder, index) => {
    const isForeign = isForeignOwner(holder.owner)
    const leaseCell = formatLeaseCell(holder)
    return [
      index === 0 ? name : '',
      [formatParticipantOwner(holder), ...getHolderTags(queue, holder)].join(', '),
      isForeign ? '?' : formatElapsed(holder.heldMs ?? holder.ageMs),
      index === 0 ? waitersCell : '',
      getSinceRenewalMsIfOverdue(holder) === undefined ? leaseCell : styleText('red', leaseCell),
    ]
  })
}

function formatLeaseCell(holder: Participant): string {
  if (isForeignOwner(holder.owner)) return '?'
  return isDetachedOwner(holder.owner)
    ? describeDetachedLease(holder)
    : formatElapsed(holder.remainingMs)
}

/** Returns tags such as `shared`, `2 of 9` or `done`. The holder of a plain mutex has none. */
function getHolderTags({ kind, capacity }: LockStatus, holder: Participant): string[] {
  const { exclusive, weight } = holder
  const tags = {
    lock: exclusive ? [] : ['shared'],
    semaphore: [`${weight} of ${capacity}`],
    election: ['leader'],
  }[kind]
  return isCompletedJob(holder) ? [...tags, 'done'] : tags
}
