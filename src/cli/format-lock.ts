/** Formats holders and waiters for people, and suggests commands that release them. */
import { isatty } from 'node:tty'
import { withoutPassword } from '../backends/shared/parse-url.ts'
import type { Participant } from '../admin/inspect.ts'
import { ordinal, stopwatch } from '../util/format.ts'
import { isDone, releaseCommand, troubleOf, whoText } from '../core/owner-info.ts'
import type { LockStatus } from '../locks.ts'
import { columns } from './terminal.ts'
import { typedUrl } from './output.ts'

export function processName({ owner }: Participant): string {
  return whoText(owner) ?? 'somebody'
}

interface Named {
  readonly name: string
  readonly kind: string
}

/** The command that frees a lock, for the server that the user has typed. */
function commandFor(lock: Named, holder: Participant, isAsked = false): string | undefined {
  // On a terminal, HOLDFAST_URL is still set for the next command. A mail or a log is read elsewhere.
  const url = typedUrl() ?? (isatty(2) ? undefined : process.env['HOLDFAST_URL'])
  return releaseCommand(lock, holder, url === undefined ? undefined : withoutPassword(url), isAsked)
}

/** For each holder that does not renew: what may be wrong, and the command that takes the lock away from it. */
export function silencesIn(view: LockStatus): string[] {
  return view.holders.flatMap((holder) => {
    const silence = troubleOf(holder)
    const [command] = commandsIn({ ...view, holders: [holder] })
    return silence === undefined
      ? []
      : [`${processName(holder)} ${silence}`, ...(command ? [command] : [])].join('. ')
  })
}

/** The commands that take a lock away from the holders that do not renew. */
export function commandsIn(lock: Named & { readonly holders: readonly Participant[] }): string[] {
  const commands = lock.holders.flatMap((each) => (troubleOf(each) && commandFor(lock, each)) ?? [])
  return commands.map((command) => `To take the lock away: ${command}`)
}

/**
 * Lists the holders and the waiters of a lock, and the command that frees it.
 *
 * @param isAsked the holders were asked to release, and did not
 */
export function report(view: LockStatus, isAsked = false): string {
  const { holders, waiters, waiterCount } = view
  const more = waiterCount - waiters.length
  const commands = new Set(holders.map((holder) => commandFor(view, holder, isAsked) ?? ''))
  const rows = [
    ...holders.flatMap((holder) => [
      [
        isDone(holder) ? 'done by' : holder.exclusive ? 'held by' : 'shared by',
        processName(holder),
      ],
      [isDone(holder) ? 'begun' : 'since', sinceText(holder)],
      ['next run', isDone(holder) ? `in ${stopwatch(holder.remainingMs)} at the earliest` : ''],
      [
        '',
        holder.retained && !isDone(holder)
          ? 'its open transaction keeps others out'
          : (troubleOf(holder) ?? ''),
      ],
    ]),
    ...waiters.map((waiter, at) => [
      ordinal(at + 1),
      `${processName(waiter)} for ${stopwatch(waiter.ageMs)}, fence ${waiter.fencingToken}`,
    ]),
    ...(more > 0 ? [['queue', `${more}${waiters.length > 0 ? ' more' : ''} waiting`]] : []),
    ...[...commands].map((line) => ['release', line]),
  ]
  return columns(rows.filter(([, text]) => text !== ''))
}

/** `18:31:02 (3:37 ago), fence 4711`, and for a holder `18:31:02 (3:37), fence 4711, lease 0:24` */
function sinceText(holder: Participant): string {
  const { heldMs, ageMs, fencingToken } = holder
  const ms = heldMs ?? ageMs
  const since = new Date(Date.now() - ms).toTimeString().slice(0, 8)
  if (isDone(holder)) return `${since} (${stopwatch(ms)} ago), fence ${fencingToken}`
  return `${since} (${stopwatch(ms)}), fence ${fencingToken}, lease ${stopwatch(holder.remainingMs)}`
}
