/** Finds out which needs of faults this machine can meet. */
import { spawnSync } from 'node:child_process'
import type { Need } from '../torture/nemesis.ts'
import { Dial } from '../../test/helpers/clocks.ts'
import { SmallDisk } from '../../test/helpers/small-disk.ts'

/** The monotonic clock of a time namespace is this far ahead. */
export const AHEAD_S = 100_000
const [UNSHARE, WORDS] = [
  'unshare',
  ['-T', '--monotonic', String(AHEAD_S), '--fork', '--kill-child'],
] as const
/** The command that starts a process in a time namespace of its own. */
export const ELSEWHERE: readonly string[] = [UNSHARE, ...WORDS]

/** The needs that depend on the machine. A wire depends on the coordinator. */
type NeedOfMachine = Exclude<Need, 'wire'>

const needs: Readonly<
  Record<NeedOfMachine, { readonly text: string; readonly isThere: () => boolean }>
> = {
  clock: { text: 'a C compiler', isThere: () => Dial.possible },
  'small disk': { text: 'root, and the right to mount', isThere: () => SmallDisk.possible },
  'time namespace': {
    text: 'root, and Linux from 5.6 on',
    isThere: () => spawnSync(UNSHARE, [...WORDS, 'true']).status === 0,
  },
}

/** Says what to install or allow. */
export function textOf(need: NeedOfMachine): string {
  return needs[need].text
}

const ALL = Object.keys(needs) as NeedOfMachine[]

export const HERE: ReadonlySet<Need> = new Set(ALL.filter((need) => needs[need].isThere()))
