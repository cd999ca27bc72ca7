/** `holdfast ls [PREFIX]`: prints a table of the names that are held or waited for. */
import { styleText } from 'node:util'
import { clean, stopwatch } from '../../util/format.ts'
import type { Participant } from '../../admin/inspect.ts'
import { isDone, unrenewedMs } from '../../core/owner-info.ts'
import type { LockStatus } from '../../locks.ts'
import type { CliCommand } from '../args.ts'
import { COMMON, define } from '../args.ts'
import { adviseServer, withLocks } from '../open-client.ts'
import { processName, silencesIn } from '../format-lock.ts'
import { columns, print } from '../terminal.ts'
import { answer } from '../output.ts'

export const ls: CliCommand = define({
  takes: '[PREFIX]',
  summary: 'list the locks that are held',
  about: [
    'List who holds each lock, for how long, and how many are waiting. With PREFIX, list only names that begin with it.',
  ],
  options: { quiet: { short: 'q', help: 'print only the names, one per line' }, ...COMMON },
  examples: [
    { text: 'all deploys', line: 'holdfast ls deploy/' },
    { text: 'in a script', line: 'if [ -z "$(holdfast ls -q migrate)" ]; then echo idle; fi' },
  ],
  async start({ values: { url, quiet }, word: start }) {
    const views = await withLocks(url, (locks) => Array.fromAsync(locks.list(start)))
    if (views.length === 0) adviseServer(url)
    views.sort((a, b) => Number(isStuck(b)) - Number(isStuck(a)) || (a.name < b.name ? -1 : 1))
    if (quiet) print(1, [...new Set(views.map(({ name }) => `${clean(name)}\n`))].join(''))
    else
      answer(
        views.length > 0
          ? tableOf(views)
          : `${start ? `no lock whose name begins with "${clean(start)}"` : 'nothing'} is held\n`,
        views,
      )
    return { code: 0 }
  },
})

/** A holder has missed a renewal. */
function isStuck({ holders }: LockStatus): boolean {
  return holders.some((each) => unrenewedMs(each) !== undefined)
}

/** Below the table is a line for each holder that does not answer. */
export function tableOf(views: readonly LockStatus[]): string {
  const table = columns(
    [['NAME', 'HELD BY', 'FOR', 'WAITING', 'LEASE'], ...views.flatMap(rowsOf)],
    '',
  )
  return [table, ...views.flatMap(silencesIn).map((silence) => `${silence}\n`)].join('')
}

function rowsOf(view: LockStatus): string[][] {
  const { holders, waiterCount, error } = view
  const name = clean(view.name)
  if (error !== undefined) return [[name, `cannot be read: ${clean(error)}`]]
  const queue = waiterCount > 0 ? String(waiterCount) : ''
  if (holders.length === 0) return [[name, '', '', queue, '']]
  return holders.map((holder, at) => {
    const lease = stopwatch(holder.remainingMs)
    return [
      at === 0 ? name : '',
      [processName(holder), ...remarks(view, holder)].join(', '),
      stopwatch(holder.heldMs ?? holder.ageMs),
      at === 0 ? queue : '',
      unrenewedMs(holder) === undefined ? lease : styleText('red', lease),
    ]
  })
}

/** What is special about a holder. An ordinary lock needs no word. */
function remarks({ kind, capacity }: LockStatus, holder: Participant): string[] {
  const { exclusive, weight } = holder
  const part = {
    lock: exclusive ? [] : ['shared'],
    semaphore: [`${weight} of ${capacity}`],
    election: ['leader'],
  }[kind]
  return isDone(holder) ? [...part, 'done'] : part
}
