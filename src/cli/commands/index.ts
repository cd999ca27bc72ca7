/** All commands, by name. A name of two words belongs to a group, as in `holdfast job pause`. */

import type { CliCommand } from '../args.ts'
import { acquire } from './acquire.ts'
import { doctor } from './doctor.ts'
import { jobPause, jobRemove, jobResume, jobTrigger } from './job.ts'
import { lead } from './lead.ts'
import { ls } from './ls.ts'
import { release } from './release.ts'
import { renew } from './renew.ts'
import { run } from './run.ts'
import { schema } from './schema.ts'
import { show } from './show.ts'
import { ui } from './ui.ts'

export const COMMANDS: Readonly<Record<string, CliCommand>> = {
  run,
  lead,
  acquire,
  renew,
  release,
  'job pause': jobPause,
  'job resume': jobResume,
  'job trigger': jobTrigger,
  'job remove': jobRemove,
  ls,
  show,
  ui,
  schema,
  doctor,
}

/** The options that `holdfast` accepts without a command. */
export const TOP_LEVEL_OPTIONS = {
  help: { short: 'h', help: 'print this help' },
  version: { short: 'V', help: 'print the version' },
} as const
