/** Loads `queue.lua`, the script that implements the lock queues on the server. */

import { readFileSync } from 'node:fs'
import { createScript, type Script } from '../drivers/connection.ts'

// The build inlines `queue.lua` by matching this exact `readFileSync` call, so keep it on one line.
const fileContents = readFileSync(new URL('queue.lua', import.meta.url), 'utf8')

/** The source of `queue.lua`, without comment lines and blank lines. */
export const QUEUE_LUA_SOURCE: string = fileContents.replaceAll(/^\s*(?:--.*)?\n/gm, '')

export interface ScriptVariants {
  readonly standard: Script
  /** The same script, for renewals and reads. They are all that an idle client sends. */
  readonly routine: Script
  /** The variant for renewals, releases and other commands that must work at `maxmemory`. */
  readonly allowOom: Script
}

/**
 * A no-op write (the key never exists) that lets the rest of a script run at `maxmemory`. Redis
 * rejects a write that may allocate only if it is the script's first write.
 *
 * The `allow-oom` flag has the same effect, but does not compile before Redis 7.0. `pcall` is
 * needed because some servers reject a key that is not in KEYS. On those, the script continues, and
 * fails only if memory is full.
 */
export const OOM_BYPASS_LUA: string = `redis.pcall('DEL', KEYS[1] .. ':none')`

export function createScriptVariants(source: string): ScriptVariants {
  const standard = createScript(source)
  const allowOom = createScript(`${OOM_BYPASS_LUA}\n${source}`)
  return { standard, routine: { ...standard, mayCarryCheck: true }, allowOom }
}

export const SCRIPTS: ScriptVariants = createScriptVariants(QUEUE_LUA_SOURCE)

/**
 * Publishes `announce KEY` to the channel in ARGV[1]. It is a script, because a proxy may close the
 * connection on a bare PUBLISH. Errors are ignored: the user may lack channel permissions.
 */
export const ANNOUNCE_SCRIPT: Script = createScript(
  `redis.pcall('PUBLISH', ARGV[1], 'announce ' .. KEYS[1]) return 0`,
)

/**
 * A write that changes nothing, because `XX` only updates a member that exists. The server rejects
 * it whenever it would reject a lock: on a replica, at `maxmemory`, below `min-replicas-to-write`,
 * and after a failed save. Unlike INFO, it needs no further permission, and passes through proxies.
 */
export const NO_OP_WRITE_SCRIPT: Script = createScript(
  `return redis.call('ZADD', KEYS[1], 'XX', 0, 'none')`,
)
