/** Detects which fault prerequisites this machine meets. */
import { spawnSync } from 'node:child_process'
import type { Need } from '../torture/nemesis.ts'
import { FakeClock } from '../../harness/clocks/fake-clock.ts'
import { SmallDisk } from '../../harness/servers/small-disk.ts'

/** The offset of the monotonic clock in the time namespace, in seconds. */
export const AHEAD_S = 100_000
const [UNSHARE, WORDS] = [
  'unshare',
  ['-T', '--monotonic', String(AHEAD_S), '--fork', '--kill-child'],
] as const
/** The command that starts a process in a time namespace of its own. */
export const ELSEWHERE: readonly string[] = [UNSHARE, ...WORDS]

/** The prerequisites that depend on the machine. `wire` depends on the backend instead. */
type NeedOfMachine = Exclude<Need, 'wire'>

const needs: Readonly<
  Record<NeedOfMachine, { readonly text: string; readonly isThere: () => boolean }>
> = {
  clock: { text: 'a C compiler', isThere: () => FakeClock.isSupported },
  'small disk': { text: 'root, with permission to mount', isThere: () => SmallDisk.isSupported },
  'time namespace': {
    text: 'root, and Linux 5.6 or later',
    isThere: () => spawnSync(UNSHARE, [...WORDS, 'true']).status === 0,
  },
}

/** Describes what to install or permit to meet a prerequisite. */
export function textOf(need: NeedOfMachine): string {
  return needs[need].text
}

const ALL = Object.keys(needs) as NeedOfMachine[]

export const HERE: ReadonlySet<Need> = new Set(ALL.filter((need) => needs[need].isThere()))
