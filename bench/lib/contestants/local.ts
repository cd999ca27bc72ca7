/** In-process and single-host contestants. */

import * as asyncMutex from '../../peers/async-mutex.ts'
import * as properLockfile from '../../peers/proper-lockfile.ts'
import type { Open } from '../../peers/shared/speed.ts'
import { holdfast } from './holdfast.ts'

export const MEMORY: Readonly<Record<string, Open>> = {
  'memory:': holdfast(() => 'memory:'),
  'async-mutex': asyncMutex.createContestant,
}

export const FILE: Readonly<Record<string, Open>> = {
  'file:': holdfast(({ directory }) => `file:${directory}`),
  'proper-lockfile': properLockfile.createContestant,
}
