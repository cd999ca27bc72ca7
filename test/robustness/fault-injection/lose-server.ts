/** Restarts and failovers that lose locks, with the records that `checkers/lock-delay.ts` needs. */

import { hostNow, sleep } from '../../harness/clocks/host-clock.ts'
import { type FaultContext, type Victim, whileHolding } from './nemesis.ts'
import type { WorkerPool } from './worker-pool.ts'
import { allNames } from './workloads.ts'

export interface Replacement {
  /** The names that the server stores. Defaults to all. */
  readonly names?: readonly string[] | undefined
  readonly kill: () => Promise<void>
  /** Resolves when clients can find the new server. */
  readonly replace: () => Promise<unknown>
  /** Asks the new server, on a new connection and without holdfast. Rejects if it is down. */
  readonly isPrimary: () => Promise<boolean>
}

/** The server's name in the history. */
const SERVER_PROCESS = 'server'
/** The interval of the probes, and the duration above which one counts as a pause of the server. */
const [PROBE_INTERVAL_MS, MAX_PROBE_MS] = [50, 100]
/** The lock delay, and some time in which the next holder starts. */
const OBSERVATION_MS = 2500

/** Replaces the server with one that lacks the latest grants, while a worker holds a lock. */
export async function loseServer(
  context: FaultContext,
  description: string,
  { names, kill, replace, isPrimary }: Replacement,
  victim: Victim = {},
): Promise<void> {
  const { pool } = context
  const action = async (): Promise<void> => {
    const observed = new AbortController()
    let probing: Promise<void> | undefined
    // Let waiters queue up behind the holder.
    await sleep(pool.ttlMs / 4)
    pool.recordFault(description)
    try {
      await pool.loseData(allNames(pool.prefix), async () => {
        await kill()
        probing = probeNewServer(pool, { names, isPrimary }, observed.signal)
        await replace()
      })
      await sleep(OBSERVATION_MS)
    } finally {
      observed.abort()
      await probing
    }
  }
  // A short lease would end by itself, whether or not its holder finds it missing.
  await whileHolding(context, action, { ttlMs: 10 * pool.ttlMs, ...victim })
}

/** Records when the new server was last known to be absent, and when it was slow after that. */
async function probeNewServer(
  pool: WorkerPool,
  { names = allNames(pool.prefix), isPrimary }: Pick<Replacement, 'names' | 'isPrimary'>,
  signal: AbortSignal,
): Promise<void> {
  const killedAt = hostNow()
  let absentAt = killedAt
  let hasAnswered = false
  for (let at = killedAt; !signal.aborted; at = hostNow()) {
    const isUp = await isPrimary().catch(() => false)
    hasAnswered ||= isUp
    if (!hasAnswered) absentAt = at
    await sleep(PROBE_INTERVAL_MS)
    // The proxies run in this process, so its own stalls also keep a holder from the server.
    const until = hostNow()
    if (hasAnswered && (!isUp || until - at > PROBE_INTERVAL_MS + MAX_PROBE_MS))
      pool.record([{ kind: 'pause', process: SERVER_PROCESS, at, until, isSuspended: false }])
  }
  const event = { process: SERVER_PROCESS, at: killedAt, until: absentAt }
  pool.record(names.map((name) => ({ kind: 'new-server', name, ...event })))
}
