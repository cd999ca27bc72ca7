/**
 * A guard for data in Redis. One script checks the fencing token and then runs the command, so nothing can happen in between.
 *
 * A hash next to the data remembers the accepted tokens of a name. In a cluster, the hash and the data must be in the same slot, so name the data
 * after the lock: for the lock `account:7`, use the key `account:7`, or any key with `{account:7}` in it.
 */
import type { RedisLike, RunScript, Script } from '../backends/redis/connection.ts'
import { runnerOf, scriptOf } from '../backends/redis/connection.ts'
import type { Duration } from '../util/duration.ts'
import { ArgumentTypeError, StaleFencingTokenError } from '../errors.ts'
import { checkKnown, finite, positive } from '../util/validate.ts'
import { describe } from '../util/format.ts'
import { messageOf } from '../util/error-info.ts'
import type { Holder } from './token-rule.ts'
import { visitorOf } from './token-rule.ts'

/** Text, or a number that is sent as text. */
type RedisValue = string | number | bigint

/**
 * Runs Redis commands for a holder, and refuses them if its fencing token is stale. That applies to reads and writes.
 *
 * @param client a connected client or cluster of ioredis or node-redis. The guard changes nothing on it.
 * @param options `keep` is how long a token is remembered after the last accepted access. Default: forever.
 * @throws BackendError `INVALID_CONFIG` if `client` is something else
 * @example
 * ```ts
 * import { connect } from 'holdfast'
 * import { redisGuard } from 'holdfast/fencing'
 * import { Redis } from 'ioredis'
 *
 * const client = new Redis()
 * const guard = redisGuard(client)
 * await connect(client).run('account:7', async (lease) => {
 *   const balance = Number((await guard.get(lease, 'account:7')) ?? 100)
 *   await guard.set(lease, 'account:7', balance - 30)
 * })
 * client.disconnect()
 * ```
 */
export function redisGuard(
  client: RedisLike,
  options: { readonly keep?: Duration } = {},
): RedisGuard {
  return new RedisGuard(client, options)
}

const OPTIONS: ReadonlySet<string> = new Set(['keep'])

// In: the key of the accepted tokens, a token, its mode, how long to remember it (milliseconds, 0: forever).
// Out: nil, or the error to reply. Tokens are below 2^53, so Lua's numbers are exact.
const CHECK = `
local function check(key, fence, mode, keep)
  local seen = redis.call('HMGET', key, 'x', 's')
  local x, s = seen[1] or '0', seen[2] or '0'
  local limit = mode == 'exclusive' and s or x
  if tonumber(fence) < tonumber(limit) then return redis.error_reply('STALEFENCE ' .. limit) end
  if mode == 'exclusive' then
    redis.call('HSET', key, 'x', fence, 's', fence)
  elseif tonumber(fence) > tonumber(s) then
    redis.call('HSET', key, 's', fence)
  end
  -- Another guard may have set an end.
  if keep == '0' then redis.call('PERSIST', key) else redis.call('PEXPIRE', key, keep) end
end
`

/**
 * A script that checks the token and then runs `body`. `body` sees only its own `KEYS` and `ARGV`.
 *
 * The key of the tokens comes last, because a sharding proxy routes a script by its first key, and
 * the script must run where the data is.
 */
function guarded(body: string): Script {
  return scriptOf(`${CHECK}
local refused = check(KEYS[#KEYS], ARGV[1], ARGV[2], ARGV[3])
if refused then return refused end
return (function(KEYS, ARGV)
${body}
end)({ unpack(KEYS, 1, #KEYS - 1) }, { unpack(ARGV, 4) })`)
}

const NOTHING = guarded(`return 'OK'`)
const COMMAND = guarded(`return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))`)

/** @see redisGuard */
export class RedisGuard {
  readonly #run: RunScript
  readonly #keepMs: number

  constructor(client: RedisLike, options: { readonly keep?: Duration }) {
    checkKnown(options, OPTIONS)
    const { keep } = options
    this.#keepMs = keep === undefined ? 0 : Math.ceil(positive(keep, 'keep', finite))
    this.#run = runnerOf(client)
  }

  /** Checks the fencing token and remembers it, but runs no command. A command that you send later is a separate step. */
  async check(holder: Holder): Promise<void> {
    await this.#send(NOTHING, holder, [], [])
  }

  /** `GET key`. */
  async get(holder: Holder, key: string): Promise<string | null> {
    return this.call<string | null>(holder, 'GET', key)
  }

  /** `SET key value`, with options: `guard.set(lease, 'a', 1, 'PX', 5000)`. */
  async set(
    holder: Holder,
    key: string,
    value: RedisValue,
    ...options: readonly RedisValue[]
  ): Promise<unknown> {
    return this.call(holder, 'SET', key, value, ...options)
  }

  /**
   * Runs any command whose only key comes first: `guard.call(lease, 'HINCRBY', 'account:7', 'balance', -30)`. Returns the server's reply
   * unchanged. `Reply` is its type, and nothing verifies it. For several keys, or several commands in one step, use `script`.
   *
   * @throws StaleFencingTokenError, and the errors of the client
   */
  async call<Reply = unknown>(
    holder: Holder,
    command: string,
    key: string,
    ...args: readonly RedisValue[]
  ): Promise<Reply> {
    checkString(command, 'a command')
    return (await this.#send(COMMAND, holder, [key], [command, ...args])) as Reply
  }

  /**
   * Makes a function that checks the fencing token and runs your own script, in one step.
   *
   * @param lua the text that you would pass to `EVAL`. `KEYS` and `ARGV` are those of your call, without the key of the tokens. In a cluster, all
   *   keys must be in the slot of the lock's name.
   * @returns `Reply` is the type of the script's reply. Nothing verifies it.
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   * import { redisGuard } from 'holdfast/fencing'
   * import { Redis } from 'ioredis'
   *
   * const client = new Redis()
   * const withdraw = redisGuard(client).script<number>(`
   *   if tonumber(redis.call('GET', KEYS[1]) or 0) < tonumber(ARGV[1]) then return 0 end
   *   redis.call('DECRBY', KEYS[1], ARGV[1])
   *   return 1`)
   * await connect(client).run('account:8', async (lease) => {
   *   const done = await withdraw(lease, { keys: ['account:8'], args: [30] })
   *   console.log(done === 1 ? 'withdrawn' : 'not enough')
   * })
   * client.disconnect()
   * ```
   */
  script<Reply = unknown>(
    lua: string,
  ): (
    holder: Holder,
    input?: { readonly keys?: readonly string[]; readonly args?: readonly RedisValue[] },
  ) => Promise<Reply> {
    checkString(lua, 'a script')
    if (lua.trimStart().startsWith('#!'))
      throw new ArgumentTypeError('the script begins with #!; leave that line out')
    const script = guarded(lua)
    return async (holder, input = {}) => {
      checkKnown(input, INPUT)
      return (await this.#send(script, holder, input.keys ?? [], input.args ?? [])) as Reply
    }
  }

  async #send(
    script: Script,
    holder: Holder,
    keys: readonly string[],
    args: readonly RedisValue[],
  ): Promise<unknown> {
    const visitor = visitorOf(holder)
    const { name, fencingToken, mode } = visitor
    if (!Array.isArray(keys) || !Array.isArray(args))
      throw new ArgumentTypeError('keys and args must be arrays')
    for (const key of keys) checkString(key, 'a key')
    const words = [String(fencingToken), mode, String(this.#keepMs), ...args.map(textOf)]
    try {
      return await this.#run(script, [...keys, keyOf(name)], words)
    } catch (error) {
      const newest = /^STALEFENCE (\d+)/.exec(messageOf(error))?.[1]
      throw newest
        ? new StaleFencingTokenError(name, fencingToken, BigInt(newest), { cause: error })
        : error
    }
  }
}

/**
 * This key is in the slot of `name`, and of every key whose hash tag is `name`. A name with a hash tag of its own keeps that tag. It gets
 * another prefix, because `a` and `{a}` are two names.
 */
function keyOf(name: string): string {
  return /[{}]/.test(name) ? `holdfast:fence::${name}` : `holdfast:fence:{${name}}`
}

const INPUT: ReadonlySet<string> = new Set(['keys', 'args'])

function checkString(value: unknown, what: string): void {
  if (typeof value !== 'string' || value === '')
    throw new ArgumentTypeError(`${what} is ${describe(value)}; pass a string`)
}

function textOf(value: RedisValue): string {
  if (typeof value === 'string' || typeof value === 'number' || typeof value === 'bigint')
    return String(value)
  throw new ArgumentTypeError(`an argument is ${describe(value)}; pass a string or a number`)
}
