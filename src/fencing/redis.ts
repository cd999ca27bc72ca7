/**
 * Fencing for data in Redis. One script checks the fencing token and runs the command, atomically.
 *
 * For each lock, a hash next to the data stores the greatest accepted exclusive token in the field
 * `x`, and the greatest accepted token of any mode in `s`. See `token-rule.ts` for the rule.
 */

import type { RedisLike } from '../backends/redis/drivers/clients.ts'
import { createScript, type RunScript, type Script } from '../backends/redis/drivers/connection.ts'
import { createScriptRunner } from '../backends/redis/drivers/index.ts'
import { SCRIPT_CHECK_ERROR, toRedisBackendError } from '../backends/redis/errors.ts'
import type { MultiLease } from '../core/lease/lease.ts'
import { getErrorMessage } from '../errors/error-info.ts'
import {
  ArgumentTypeError,
  BackendError,
  StaleFencingTokenError,
  UnavailableError,
} from '../errors/errors.ts'
import { describeValue } from '../util/describe-value.ts'
import type { Duration } from '../validation/duration.ts'
import { refuseTtlInSeconds } from '../validation/unit-warning.ts'
import {
  checkOptionNames,
  parseFiniteDuration,
  parsePositiveDuration,
} from '../validation/validate.ts'
import { getOutage, isUnsent } from './redis-outage.ts'
import { type Holder, listHolders, type ValidatedHolder, validateHolder } from './token-rule.ts'

/** An argument of a Redis command. Numbers are sent as strings. */
export type RedisValue = string | number | bigint

/** Options for {@link redisGuard}. */
export interface RedisGuardOptions {
  /**
   * How long the guard remembers a lock's tokens after the last accepted access. Must be positive
   * and finite. Numbers are milliseconds, and one below 1,000 is refused, because it probably means
   * seconds.
   *
   * Once the tokens have expired, the guard accepts any token. So choose a time that is longer than
   * any holder can be paused.
   *
   * @defaultValue no expiry
   */
  readonly tokenTtl?: Duration | undefined
}

/** The keys and arguments for one call of a {@link GuardedScript}. */
export interface GuardedScriptInput {
  /**
   * The script's `KEYS`. In a cluster, they must be in the hash slot of the lock's full name.
   *
   * @defaultValue `[]`
   */
  readonly keys?: readonly string[] | undefined

  /**
   * The script's `ARGV`.
   *
   * @defaultValue `[]`
   */
  readonly args?: readonly RedisValue[] | undefined
}

/**
 * Checks a fencing token and runs a Lua script, atomically. Created by `RedisGuard.script()`.
 *
 * @param holder - A lease on one or several names, or a {@link Holder} from another process.
 * @param input - The script's keys and arguments.
 * @returns The script's reply.
 * @throws `StaleFencingTokenError` if the guard has accepted a newer, conflicting token.
 * @throws `TypeError` or `RangeError` if an argument is invalid.
 * @throws `UNAVAILABLE` if the client is offline, and has sent nothing.
 * @throws Any other error of the Redis client, after which the call may have taken effect.
 */
export type GuardedScript<Reply = unknown> = (
  holder: Holder | MultiLease,
  input?: GuardedScriptInput,
) => Promise<Reply>

/**
 * Creates a guard that runs Redis commands on behalf of a lock holder, and rejects both reads and
 * writes if the holder's fencing token is stale. The lock itself may be on any backend. With a
 * lease on several names, one stale token rejects the call, and nothing is written.
 *
 * In a cluster, the data must be in the hash slot of the lock's full name. For the lock `account:7`
 * of a client with the prefix `shop:`, use the key `shop:account:7`, or any key that contains
 * `{shop:account:7}`. The names of one lease need a common hash tag, as in `{bank}:account:7`.
 * Otherwise, the call rejects with `INVALID_ARGUMENT`.
 *
 * Its methods reject with `INVALID_CONFIG` if a lock has no stored tokens and the server's
 * `maxmemory-policy` can evict them: any `allkeys` policy, or a `volatile` one with `tokenTtl`.
 *
 * @param client - A connected ioredis or node-redis client or cluster. It is not modified.
 * @param options - See {@link RedisGuardOptions}.
 * @returns The guard.
 * @throws `INVALID_CONFIG` if `client` is not a Redis client.
 * @throws `TypeError` or `RangeError` if an option is invalid.
 *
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
export function redisGuard(client: RedisLike, options: RedisGuardOptions = {}): RedisGuard {
  return new RedisGuard(client, options)
}

const OPTION_NAMES: ReadonlySet<string> = new Set(['tokenTtl'])

// Lua functions that check and record a fencing token, by the rule in `token-rule.ts`. `checkToken`
// returns nil if the token is accepted, and the reason otherwise. With a `ttlMs` of 0, the recorded
// tokens never expire. Tokens are below 2^53, so Lua's numbers represent them exactly.
//
// A missing record means a new name only if the server cannot have evicted it. So the policy is read
// in that case, and only then. A server that denies INFO is trusted.
const CHECK_TOKEN_LUA = `
local function getEvictingPolicy(ttlMs)
  local info = redis.pcall('INFO', 'memory')
  if type(info) ~= 'string' or info:find('\\nmaxmemory:0%s') then return nil end
  return info:match('maxmemory_policy:(allkeys%S+)')
    or ttlMs ~= '0' and info:match('maxmemory_policy:(volatile%S+)')
end
local function checkToken(stored, token, mode, ttlMs)
  local policy = not stored[2] and getEvictingPolicy(ttlMs)
  if policy then return 'EVICTABLETOKEN ' .. policy end
  local maxExclusive = stored[1] or '0'
  local maxAny = stored[2] or '0'
  local minAccepted = mode == 'exclusive' and maxAny or maxExclusive
  if tonumber(token) < tonumber(minAccepted) then return 'STALETOKEN ' .. minAccepted end
end
local function recordToken(key, stored, token, mode, ttlMs)
  local maxAny = stored[2] or '0'
  if mode == 'exclusive' then
    redis.call('HSET', key, 'x', token, 's', token)
  elseif tonumber(token) > tonumber(maxAny) then
    redis.call('HSET', key, 's', token)
  end
  if ttlMs == '0' then
    -- Another guard may have set a TTL.
    redis.call('PERSIST', key)
  else
    redis.call('PEXPIRE', key, ttlMs)
  end
end
`

/**
 * Creates a script that checks every token, then records them, and then runs `body`, which sees only
 * its own `KEYS` and `ARGV`. Redis undoes no write, and a token that a rejected call had recorded
 * would stay.
 *
 * `ARGV` begins with the TTL, the number of names, and a token and a mode for each name. The keys
 * that store the accepted tokens are last in `KEYS`, because a sharding proxy routes a script by its
 * first key, and the script must run where the data is.
 */
function createGuardedScript(body: string): Script {
  return createScript(`${CHECK_TOKEN_LUA}
local ttlMs, nameCount = ARGV[1], tonumber(ARGV[2])
local keyCount, stored = #KEYS - nameCount, {}
for i = 1, nameCount do
  stored[i] = redis.call('HMGET', KEYS[keyCount + i], 'x', 's')
  local reason = checkToken(stored[i], ARGV[2 * i + 1], ARGV[2 * i + 2], ttlMs)
  if reason then return redis.error_reply(reason .. ' ' .. (i - 1)) end
end
for i = 1, nameCount do
  recordToken(KEYS[keyCount + i], stored[i], ARGV[2 * i + 1], ARGV[2 * i + 2], ttlMs)
end
return (function(KEYS, ARGV)
${body}
end)({ unpack(KEYS, 1, keyCount) }, { unpack(ARGV, 2 * nameCount + 3) })`)
}

const CHECK_ONLY_SCRIPT = createGuardedScript(`return 'OK'`)
const COMMAND_SCRIPT = createGuardedScript(`return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))`)

/** Runs Redis commands that are fenced by a token. Create one with {@link redisGuard}. */
export class RedisGuard {
  readonly #client: RedisLike
  readonly #runScript: RunScript
  readonly #tokenTtlMs: number

  constructor(client: RedisLike, options: RedisGuardOptions) {
    checkOptionNames(options, OPTION_NAMES)
    const { tokenTtl } = options
    refuseTtlInSeconds(tokenTtl, 'tokenTtl')
    this.#tokenTtlMs =
      tokenTtl === undefined
        ? 0
        : Math.ceil(parsePositiveDuration(tokenTtl, 'tokenTtl', parseFiniteDuration))
    this.#client = client
    this.#runScript = createScriptRunner(client)
  }

  /**
   * Checks and records the fencing token without running a command. Commands that you send
   * afterwards are not atomic with this check.
   *
   * @param holder - A lease on one or several names, or a {@link Holder} from another process.
   * @throws `StaleFencingTokenError` if the guard has accepted a newer, conflicting token.
   * @throws `TypeError` or `RangeError` if an argument is invalid.
   * @throws `UNAVAILABLE` if the client is offline, and has sent nothing.
   * @throws Any other error of the Redis client, after which the call may have taken effect.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   * import { redisGuard } from 'holdfast/fencing'
   * import { Redis } from 'ioredis'
   *
   * const client = new Redis()
   * const guard = redisGuard(client)
   * await connect(client).run('account:7', async (lease) => {
   *   await guard.check(lease)
   * })
   * client.disconnect()
   * ```
   */
  async check(holder: Holder | MultiLease): Promise<void> {
    await this.#runGuardedScript(CHECK_ONLY_SCRIPT, holder, [], [])
  }

  /**
   * Checks the fencing token and runs `GET`, atomically.
   *
   * @param holder - A lease on one or several names, or a {@link Holder} from another process.
   * @param key - The key to read.
   * @returns The value, or `null` if the key does not exist.
   * @throws `StaleFencingTokenError` if the guard has accepted a newer, conflicting token.
   * @throws `TypeError` or `RangeError` if an argument is invalid.
   * @throws `UNAVAILABLE` if the client is offline, and has sent nothing.
   * @throws Any other error of the Redis client, after which the call may have taken effect.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   * import { redisGuard } from 'holdfast/fencing'
   * import { Redis } from 'ioredis'
   *
   * const client = new Redis()
   * const guard = redisGuard(client)
   * await connect(client).run('account:7', async (lease) => {
   *   console.log(await guard.get(lease, 'account:7'))
   * })
   * client.disconnect()
   * ```
   */
  async get(holder: Holder | MultiLease, key: string): Promise<string | null> {
    return this.call<string | null>(holder, 'GET', key)
  }

  /**
   * Checks the fencing token and runs `SET`, atomically.
   *
   * @param holder - A lease on one or several names, or a {@link Holder} from another process.
   * @param key - The key to write.
   * @param value - The new value.
   * @param options - Further arguments of `SET`, such as `'PX', 5000`.
   * @returns The server's reply, normally `'OK'`.
   * @throws `StaleFencingTokenError` if the guard has accepted a newer, conflicting token.
   * @throws `TypeError` or `RangeError` if an argument is invalid.
   * @throws `UNAVAILABLE` if the client is offline, and has sent nothing.
   * @throws Any other error of the Redis client, after which the call may have taken effect.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   * import { redisGuard } from 'holdfast/fencing'
   * import { Redis } from 'ioredis'
   *
   * const client = new Redis()
   * const guard = redisGuard(client)
   * await connect(client).run('account:7', async (lease) => {
   *   await guard.set(lease, 'account:7', 70, 'PX', 5000)
   * })
   * client.disconnect()
   * ```
   */
  async set(
    holder: Holder | MultiLease,
    key: string,
    value: RedisValue,
    ...options: readonly RedisValue[]
  ): Promise<unknown> {
    return this.call(holder, 'SET', key, value, ...options)
  }

  /**
   * Checks the fencing token and runs a single-key command, atomically. For several keys or
   * commands, use {@link RedisGuard.script}.
   *
   * @typeParam Reply - The type of the reply. Not checked at run time.
   * @param holder - A lease on one or several names, or a {@link Holder} from another process.
   * @param command - A command whose first argument is its only key.
   * @param key - The key.
   * @param args - The remaining arguments.
   * @returns The server's reply.
   * @throws `StaleFencingTokenError` if the guard has accepted a newer, conflicting token.
   * @throws `TypeError` or `RangeError` if an argument is invalid.
   * @throws `UNAVAILABLE` if the client is offline, and has sent nothing.
   * @throws Any other error of the Redis client, after which the call may have taken effect.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   * import { redisGuard } from 'holdfast/fencing'
   * import { Redis } from 'ioredis'
   *
   * const client = new Redis()
   * const guard = redisGuard(client)
   * await connect(client).run('account:7', async (lease) => {
   *   await guard.call<number>(lease, 'HINCRBY', 'account:7', 'balance', -30)
   * })
   * client.disconnect()
   * ```
   */
  async call<Reply = unknown>(
    holder: Holder | MultiLease,
    command: string,
    key: string,
    ...args: readonly RedisValue[]
  ): Promise<Reply> {
    checkNonEmptyString(command, 'a command')
    return this.#runGuardedScript<Reply>(COMMAND_SCRIPT, holder, [key], [command, ...args])
  }

  /**
   * Creates a function that checks the fencing token and runs your Lua script, atomically.
   *
   * @typeParam Reply - The type of the script's reply. Not checked at run time.
   * @param lua - The source, as for `EVAL`. `KEYS` and `ARGV` contain only what you pass.
   * @returns A function that runs the script. See {@link GuardedScript}.
   * @throws `TypeError` if `lua` is empty or starts with a `#!` line.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   * import { redisGuard } from 'holdfast/fencing'
   * import { Redis } from 'ioredis'
   *
   * const client = new Redis()
   * const withdraw = redisGuard(client).script<number>(`
   *   if tonumber(redis.call('GET', KEYS[1]) or 0) < tonumber(ARGV[1]) then
   *     return 0
   *   end
   *   redis.call('DECRBY', KEYS[1], ARGV[1])
   *   return 1`)
   * await connect(client).run('account:8', async (lease) => {
   *   const done = await withdraw(lease, { keys: ['account:8'], args: [30] })
   *   console.log(done === 1 ? 'withdrawn' : 'not enough')
   * })
   * client.disconnect()
   * ```
   */
  script<Reply = unknown>(lua: string): GuardedScript<Reply> {
    checkNonEmptyString(lua, 'a script')
    if (lua.trimStart().startsWith('#!'))
      throw new ArgumentTypeError('the script begins with #!; leave that line out')
    const script = createGuardedScript(lua)
    return async (holder, input = {}) => {
      checkOptionNames(input, SCRIPT_INPUT_FIELDS)
      return this.#runGuardedScript<Reply>(script, holder, input.keys ?? [], input.args ?? [])
    }
  }

  async #runGuardedScript<Reply>(
    script: Script,
    holder: Holder | MultiLease,
    keys: readonly string[],
    args: readonly RedisValue[],
  ): Promise<Reply> {
    const holders = listHolders(holder).map(validateHolder)
    if (!Array.isArray(keys) || !Array.isArray(args))
      throw new ArgumentTypeError('keys and args must be arrays')
    for (const key of keys) checkNonEmptyString(key, 'a key')
    const scriptArgs = [
      String(this.#tokenTtlMs),
      String(holders.length),
      ...holders.flatMap(({ fencingToken, mode }) => [String(fencingToken), mode]),
      ...args.map(encodeValue),
    ]
    const tokenKeys = holders.map(({ fullName }) => getFencingTokenKey(fullName))
    const outage = getOutage(this.#client)
    try {
      return (await this.#runScript(script, [...keys, ...tokenKeys], scriptArgs)) as Reply
    } catch (error) {
      if (outage && isUnsent(this.#client, outage, error)) throw createOutageError(holders, error)
      throw toGuardError(error, holders)
    }
  }
}

/** Explains a rejection by the guard's script or by a cluster, and returns other errors as they are. */
function toGuardError(cause: unknown, holders: readonly ValidatedHolder[]): unknown {
  const message = getErrorMessage(cause)
  if (message.startsWith('CROSSSLOT')) return createCrossSlotError(holders)
  if (SCRIPT_CHECK_ERROR.test(message)) return toRedisBackendError(cause)
  const [, reason, detail = '', index] = /^(EVICTABLE|STALE)TOKEN (\S+) (\d+)/.exec(message) ?? []
  const holder = holders[Number(index)]
  if (!holder) return cause
  return reason === 'STALE'
    ? new StaleFencingTokenError(holder.name, holder.fencingToken, BigInt(detail), { cause })
    : createEvictionError(holder.name, detail)
}

function createOutageError(holders: readonly ValidatedHolder[], cause: unknown): UnavailableError {
  const [{ name }] = holders as [ValidatedHolder]
  return new UnavailableError(
    name,
    `redis: the guard of "${name}" could not send its command, because its client is offline. ` +
      "Nothing was written. Retry later, or check the server and the client's address.",
    { cause },
  )
}

function createCrossSlotError(holders: readonly ValidatedHolder[]): ArgumentTypeError {
  const names = holders.map(({ fullName }) => `"${fullName}"`).join(', ')
  return new ArgumentTypeError(
    `redis: the fencing tokens of ${names} and the keys of this call are in different hash slots; ` +
      'put one hash tag in all of these lock names and keys, as in {bank}:account:1 and {bank}:account:2',
  )
}

/**
 * Returns the key that stores the tokens of a lock. It shares a hash slot with the key `fullName`,
 * and with every key whose hash tag is `fullName`. A name that contains braces keeps its own hash
 * tag, and gets a different key so that `a` and `{a}` do not collide.
 */
function getFencingTokenKey(fullName: string): string {
  return /[{}]/.test(fullName) ? `holdfast:fencing::${fullName}` : `holdfast:fencing:{${fullName}}`
}

function createEvictionError(name: string, policy: string): BackendError {
  return new BackendError(
    'INVALID_CONFIG',
    `redis: maxmemory-policy is ${policy}, so the server can evict the fencing tokens of "${name}", ` +
      'and a stale holder would pass; set it to noeviction, or use a volatile policy without tokenTtl',
  )
}

const SCRIPT_INPUT_FIELDS: ReadonlySet<string> = new Set(['keys', 'args'])

function checkNonEmptyString(value: unknown, description: string): void {
  if (typeof value !== 'string' || value === '')
    throw new ArgumentTypeError(`${description} is ${describeValue(value)}; pass a string`)
}

function encodeValue(value: RedisValue): string {
  if (typeof value === 'string' || typeof value === 'number' || typeof value === 'bigint')
    return String(value)
  throw new ArgumentTypeError(`an argument is ${describeValue(value)}; pass a string or a number`)
}
