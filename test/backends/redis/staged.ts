/** The script of a queue, with a clock that the test sets, and with a list instead of channels. */
import type { Redis } from 'ioredis'
import type { Client, RunScript } from '../../../src/backends/redis/connection.ts'
import type { Scripts } from '../../../src/backends/redis/script.ts'
import { QUEUE, scriptsOf } from '../../../src/backends/redis/script.ts'

/** 1 January 2026. */
export const START_MS = 1_767_225_600_000

export const staged: Scripts = scriptsOf(
  QUEUE.replace("redis.call('TIME')", "{ 0, redis.call('GET', 'test:now') }")
    .replace('ARGV[1] + 0', "redis.call('GET', 'test:process') + 0")
    .replace("call('PUBLISH', cjson.decode(place.about).inbox,", "call('RPUSH', 'test:hints',"),
)

/** The same client, which calls `seen` before each script that it runs. */
export function watched(client: Client, seen: (...asked: Parameters<RunScript>) => void): Client {
  return {
    ...client,
    async open(...way) {
      const connection = await client.open(...way)
      const run: RunScript = (...asked) => {
        seen(...asked)
        return connection.run(...asked)
      }
      return { ...connection, run }
    },
  }
}

/** @param processMs what the clocks of the processes show */
export async function setClock(client: Redis, ms: number, processMs: number = ms): Promise<void> {
  await client.mset('test:now', String(ms * 1000), 'test:process', String(processMs * 1000))
}
