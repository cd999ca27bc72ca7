/** A variant of `queue.lua` whose clocks the test sets, and which appends events to a list. */

import type { Redis } from 'ioredis'
import type {
  RedisConnectionFactory,
  RunScript,
} from '../../../src/backends/redis/drivers/connection.ts'
import {
  createScriptVariants,
  QUEUE_LUA_SOURCE,
  type ScriptVariants,
} from '../../../src/backends/redis/queue/script.ts'

/** 1 January 2026. */
export const START_MS = 1_767_225_600_000

export const INSTRUMENTED_SOURCE: string = QUEUE_LUA_SOURCE.replace(
  "call('TIME')",
  "{ 0, redis.call('GET', 'test:now') }",
)
  .replaceAll('ARGV[1] + 0', "redis.call('GET', 'test:process') + 0")
  .replaceAll(/call\('PUBLISH', cjson\.decode\([\w.]+\)\.inbox,/g, "call('RPUSH', 'test:hints',")

export const INSTRUMENTED_SCRIPTS: ScriptVariants = createScriptVariants(INSTRUMENTED_SOURCE)

/** Wraps a client so that `onScript` is called before each script that it runs. */
export function withScriptListener(
  client: RedisConnectionFactory,
  onScript: (...call: Parameters<RunScript>) => void,
): RedisConnectionFactory {
  return {
    ...client,
    async open(...args) {
      const connection = await client.open(...args)
      const run: RunScript = (...call) => {
        onScript(...call)
        return connection.run(...call)
      }
      return { ...connection, run }
    },
  }
}

/** Sets the server's clock to `ms`, and the clients' clocks to `processMs`. */
export async function setClock(client: Redis, ms: number, processMs: number = ms): Promise<void> {
  await client.mset('test:now', String(ms * 1000), 'test:process', String(processMs * 1000))
}
