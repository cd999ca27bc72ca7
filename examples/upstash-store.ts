/**
 * A holdfast store on Upstash's HTTP client. Copy this file into your project.
 *
 * It has run only on Redis behind an imitation of the REST API, never against Upstash. It shares no
 * locks with a `redis:` URL, even in the same database. See docs/custom-store.md for the limits.
 */
import type { Redis } from '@upstash/redis'
import { classifyError, type ErrorRule, type Store } from 'holdfast/store'

/** Leases expire by the server's clock. The `=` keeps the client from parsing a string as JSON. */
const READ_SCRIPT = `
  local row = redis.call('HMGET', KEYS[1], 'version', 'value')
  local time = redis.call('TIME')
  local nowMs = time[1] * 1000 + math.floor(time[2] / 1000)
  return { '=' .. (row[1] or ''), '=' .. (row[2] or ''), nowMs }`

const WRITE_SCRIPT = `
  local expectedVersion, version, value, deleteAt = unpack(ARGV)
  if (redis.call('HGET', KEYS[1], 'version') or '') ~= expectedVersion then return { 0 } end
  redis.call('HSET', KEYS[1], 'version', version, 'value', value)
  redis.call('PEXPIREAT', KEYS[1], deleteAt)
  return { 1 }`

/** holdfast treats other errors as an outage, and retries. */
const ERROR_RULES: ErrorRule[] = [
  [/WRONGPASS|NOPERM|Unauthorized/, 'PERMISSION_DENIED', 'use a REST token that may write'],
]

/**
 * Creates a store for `connect()` from `holdfast/store`.
 *
 * @param redis - A client of a database without eviction, with `retry: false` and a timeout.
 */
export function createUpstashStore(redis: Pick<Redis, 'eval'>): Store {
  async function runScript(script: string, name: string, args: unknown[]): Promise<unknown[]> {
    const reply = await redis.eval(script, [`holdfast-store:${name}`], args).catch(throwRedacted)
    // The client can resolve an aborted request. Its outcome is unknown, so it is not a conflict.
    if (!Array.isArray(reply)) throw new Error("no reply; check the client's abort signal")
    return reply
  }

  return {
    kind: 'upstash',
    // Each poll is a billed request.
    minPollIntervalMs: 250,

    async read(name) {
      const reply = await runScript(READ_SCRIPT, name, [])
      const [version, value, nowMs] = reply as [string, string, number]
      return { version: version.slice(1), value: value.slice(1), nowMs }
    },

    async compareAndSet({ name, expectedVersion, version, value, deleteAt }) {
      const args = [expectedVersion, version, value, deleteAt]
      const [writeCount] = await runScript(WRITE_SCRIPT, name, args)
      return writeCount === 1
    },
  }
}

/** The client's errors quote the command, which contains the tokens that prove who owns a lock. */
function throwRedacted(error: Error): never {
  const [message, command] = error.message.split(', command was:')
  throw classifyError('upstash', command ? new Error(message) : error, ERROR_RULES)
}
