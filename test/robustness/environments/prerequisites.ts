/** Detects which fault prerequisites this machine meets. */

import { spawnSync } from 'node:child_process'
import { FakeClock } from '../../harness/clocks/fake-clock.ts'
import { SmallDisk } from '../../harness/servers/small-disk.ts'
import type { Prerequisite } from '../fault-injection/nemesis.ts'

/** The offset of the monotonic clock in the time namespace, in seconds. */
export const AHEAD_S = 100_000
const [UNSHARE, ARGS] = [
  'unshare',
  ['-T', '--monotonic', String(AHEAD_S), '--fork', '--kill-child'],
] as const
/** The command that starts a process in a time namespace of its own. */
export const TIME_NAMESPACE_PREFIX: readonly string[] = [UNSHARE, ...ARGS]

/** The prerequisites that depend on the machine. `proxy` depends on the backend instead. */
type HostPrerequisite = Exclude<Prerequisite, 'proxy'>

const PREREQUISITES: Readonly<
  Record<HostPrerequisite, { readonly text: string; readonly isMet: () => boolean }>
> = {
  clock: { text: 'a C compiler', isMet: () => FakeClock.isSupported },
  'small disk': { text: 'root, with permission to mount', isMet: () => SmallDisk.isSupported },
  'time namespace': {
    text: 'root, with permission to create a namespace, and Linux 5.6 or later',
    isMet: () => spawnSync(UNSHARE, [...ARGS, 'true']).status === 0,
  },
}

/** Describes what to install or permit to meet a prerequisite. */
export function describePrerequisite(prerequisite: HostPrerequisite): string {
  return PREREQUISITES[prerequisite].text
}

const ALL = Object.keys(PREREQUISITES) as HostPrerequisite[]

export const MET_PREREQUISITES: ReadonlySet<Prerequisite> = new Set(
  ALL.filter((prerequisite) => PREREQUISITES[prerequisite].isMet()),
)
