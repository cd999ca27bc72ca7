/** The CPU time of servers. Linux only. */

import { readFileSync, readdirSync } from 'node:fs'

/** The resolution of the kernel's CPU time accounting. */
const TICK_US = 10_000

interface Process {
  readonly parent: number
  readonly us: number
}

/**
 * Returns the CPU time, in microseconds, of all descendants of this process.
 *
 * @param others - The pids to exclude, together with their descendants.
 */
export function cpuOfServers(others: readonly number[]): number {
  const processes = new Map<number, Process>()
  for (const pid of readdirSync('/proc').filter((name) => /^\d+$/.test(name)))
    try {
      // The command name may contain spaces and parentheses.
      const [, parent, ...fields] = readFileSync(`/proc/${pid}/stat`, 'utf8')
        .split(') ')
        .at(-1)!
        .split(' ')
        .map(Number)
      const [user = 0, system = 0, ofEndedUser = 0, ofEndedSystem = 0] = fields.slice(9)
      const threadCount = fields[15]
      // Rounding to ticks would add up over the hundreds of processes of a PostgreSQL server.
      const ownUs = threadCount === 1 ? readMainThreadUs(pid) : (user + system) * TICK_US
      processes.set(Number(pid), {
        parent: parent!,
        us: ownUs + (ofEndedUser + ofEndedSystem) * TICK_US,
      })
    } catch {
      // The process exited after it was listed.
    }
  const isServer = (pid: number): boolean => {
    const { parent } = processes.get(pid) ?? {}
    return (
      parent !== undefined && !others.includes(pid) && (parent === process.pid || isServer(parent))
    )
  }
  return [...processes].reduce((sum, [pid, { us }]) => sum + (isServer(pid) ? us : 0), 0)
}

function readMainThreadUs(pid: string): number {
  return Number(readFileSync(`/proc/${pid}/schedstat`, 'utf8').split(' ')[0]) / 1000
}
