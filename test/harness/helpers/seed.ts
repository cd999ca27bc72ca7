/** Runs before every test file, and seeds fast-check. */

import * as fc from 'fast-check'
import { SEED } from './settings.ts'

fc.configureGlobal({ seed: SEED })
