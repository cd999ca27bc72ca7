import { Log } from '../log/log.ts'
import { realRuntime } from '../runtime/runtime.ts'

/** Emits process warnings for all guards, because a guard belongs to no client, and has no logger. */
export const processLog: Log = new Log(realRuntime)
