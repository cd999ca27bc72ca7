/**
 * Checks what remains of mutual exclusion when a restart or a promotion loses locks:
 *
 * 1. No holder starts in the first 2 s of the new server.
 * 2. The earlier holders have noticed their loss by then, unless they were paused or could not reach
 *    that server in time.
 *
 * A busy machine only makes grants later, and shows in the history as pauses, so it causes no
 * violation. A lost detached lease ends with the data loss, and so overlaps with nothing.
 */

import type { CaseCounter } from '../exemptions.ts'
import {
  type DataLoss,
  evidence,
  type History,
  type Hold,
  type NewServer,
  type Violation,
} from '../history.ts'
import { exclusion } from './exclusion.ts'

/** The 2 s of the guarantees, less the rounding of timers and of the server's clock. */
const DELAY_MS = 1990
/** A holder needs 0.5 s to find its lock missing. The rest is for stalls too short to be recorded. */
const NOTICE_MS = 1500

export function lockDelay(history: History, cases: CaseCounter): Violation[] {
  const newServers = history.events.filter((event) => event.kind === 'new-server')
  if (newServers.length === 0) return []
  const overlaps = exclusion(history).filter(
    (overlap) => !isExcused(history, newServers, overlap, cases),
  )
  return [...overlaps, ...newServers.flatMap((each) => findEarlyHolder(history, each))].map(
    (violation) => ({ ...violation, checker: 'lock-delay' }),
  )
}

/** An earlier call may have been granted by the old server, so only an overlap can convict it. */
function findEarlyHolder({ holds }: History, newServer: NewServer): Omit<Violation, 'checker'>[] {
  const { name, at, until } = newServer
  const early = [...holds.values()].find(
    ({ invoked, granted }) =>
      invoked?.name === name && invoked.at > at && granted && granted.at < until + DELAY_MS,
  )
  if (!early) return []
  const ms = (early.granted!.at - until).toFixed(1)
  const text = `"${name}": ${early.id} started within ${ms} ms of a restart or promotion`
  return [{ text, events: [newServer, ...evidence(early)] }]
}

function isExcused(
  history: History,
  newServers: readonly NewServer[],
  { events }: Violation,
  cases: CaseCounter,
): boolean {
  const grants = events.filter((event) => event.kind === 'granted')
  if (grants.some(({ process }) => history.tooSlowProcesses.has(process))) return true
  const holds = grants.map(({ hold }) => history.holds.get(hold)!)
  const startedAt = Math.max(...grants.map(({ at }) => at))
  const getExposed = ({ name, at, until }: DataLoss): Hold[] =>
    holds.filter(
      ({ invoked, granted }) =>
        granted!.name === name && at <= startedAt && (invoked ?? granted!).at <= until,
    )
  const losses = history.dataLosses.filter((loss) => getExposed(loss).length > 0)
  const findNewServer = ({ at, until }: DataLoss): NewServer | undefined =>
    newServers.find((each) => at <= each.at && each.at <= until)
  const hadNoTime = (loss: DataLoss): boolean => {
    const newServer = findNewServer(loss)
    if (!newServer || startedAt < newServer.until + DELAY_MS) return false
    const processes = [newServer.process, ...getExposed(loss).map(({ process }) => process)]
    const since = startedAt - NOTICE_MS
    const pauses = processes.flatMap((process) => history.pauses.get(process) ?? [])
    return loss.until > since || pauses.some(({ at, until }) => at < startedAt && until > since)
  }
  return cases.skips('lock-delay', {
    'split-brain': losses.some((loss) => !findNewServer(loss)),
    'unreachable-holder': losses.some(hadNoTime),
  })
}
