/**
 * The option `plainKeys`: the holder of an exclusive lock also holds the key that clients such as
 * redlock take with `SET key value NX PX`.
 *
 * The queue grants first, so it alone decides the order and the fencing tokens. Its holder is
 * reported as `waiting` until it has the plain key too. That key needs a script call of its own,
 * because it may be on another shard. It is written after the call has begun, and so outlasts the
 * reported TTL.
 */

import { errorDiagnostic, okDiagnostic } from '../../../backend-kit/diagnostics.ts'
import { getQueueName } from '../../../command.ts'
import {
  type AcquireCommand,
  type AcquireResult,
  type Command,
  DATA_LOSS_CHECK_INTERVAL_MS,
  DEFAULT_TTL_MS,
  type Diagnostic,
  type InspectCommand,
  LOCK_DELAY_MS,
  MAX_CAPACITY,
  type QueueSnapshot,
  type ReleaseCommand,
  type RenewCommand,
  type RequestRef,
} from '../../../contract.ts'
import { getErrorCode, getErrorMessage } from '../../../errors/error-info.ts'
import { BackendError } from '../../../errors/errors.ts'
import { createScript, type Script } from '../drivers/connection.ts'
import type { PlainKeyFormat } from '../url.ts'

/** Other clients announce no release, so the first waiter of a name polls. */
const POLL_INTERVAL_MS = 20
/**
 * The longest TTL of a request that has not been granted, in case its process crashes, or its
 * command reaches the server after its release.
 */
const MAX_PROVISIONAL_TTL_MS = DEFAULT_TTL_MS
/**
 * Other clients wait invisibly, and a busy queue would leave them no gap. So waiters leave the key
 * free for this long in every 2 s. By default, redlock tries for 2 s, and at most 300 ms apart.
 */
const GAP_MS = 350
/** How long the queue waits for a holder that has lost its key to stop, as after a data loss. */
const LOSS_GRACE_MS = 2 * DATA_LOSS_CHECK_INTERVAL_MS
/** Reported for a key without a TTL, as on etcd. */
const UNKNOWN_TTL_MS = 60_000

/**
 * - `take` sets a free key, and `claim` does so except in a gap. Both extend the caller's key.
 * - `extend` and `check` never set a key.
 * - `release` deletes the caller's key, or leaves it without an owner for the given time.
 * - `force` does the same for the holder with the given fencing token.
 */
type KeyOperation = 'take' | 'claim' | 'extend' | 'check' | 'release' | 'force'

/**
 * Returns 1 if the key is, or was, the caller's. Otherwise returns its PTTL, which is -2 if it is
 * free, and the fencing token in its value, which is 0 if another library has written it.
 */
const SCRIPT = createScript(`
local key, op, owner, token, ttl = KEYS[1], ARGV[1], redis.sha1hex(ARGV[2]), ARGV[3], ARGV[4]
local remaining = redis.call('PTTL', key)
local value = redis.pcall('GET', key)
if type(value) == 'table' and not string.find(value.err, 'WRONGTYPE') then return value end
local keyToken, keyOwner = string.match(tostring(value), '^holdfast:(%d+):(%x*)$')
local time = redis.call('TIME')
local isGap = time[1] % 2 == 0 and time[2] + 0 < ARGV[5] * 1000
if not value and (op == 'take' or op == 'claim' and not isGap) then
  redis.call('PSETEX', key, ttl, 'holdfast:' .. token .. ':' .. owner)
elseif keyOwner ~= owner and not (op == 'force' and keyToken == token) then
  return { { remaining, keyToken or 0 } }
elseif op == 'release' or op == 'force' then
  redis.call('DEL', key)
  if ttl + 0 > 0 then redis.call('PSETEX', key, ttl, 'holdfast:' .. keyToken .. ':') end
elseif op ~= 'check' then
  redis.call('PEXPIRE', key, remaining > ttl + 0 and string.format('%d', remaining) or ttl)
end
return 1`)

/** A plain key that is not the caller's. */
interface OtherKey {
  readonly isFree: boolean
  /** That of the holdfast client which has written the key, or 0. */
  readonly fencingToken: number
  readonly remainingMs: number
  readonly metadata: string
}

export interface PlainKeyTransport {
  executeOnQueue(commands: readonly Command[]): readonly Promise<unknown>[]
  /** Runs a script on the connection that `command` would use, and returns its only reply. */
  run(command: Command, script: Script, key: string, args: readonly string[]): Promise<unknown>
}

/** For the conformance suite, which has its own names, and expects a handover to be immediate. */
export interface PlainKeyOverrides {
  /** Precedes the name of each queue that is shared. */
  readonly queuePrefix?: string
  readonly gapMs?: number
}

export class PlainKeys {
  readonly #format: PlainKeyFormat
  readonly #transport: PlainKeyTransport
  readonly #queuePrefix: string
  readonly #gapMs: number
  /**
   * The owner tokens of the requests that have not been reported as held. Only these may set a
   * missing key. A holder must not, because another client may have held the lock in between.
   */
  readonly #ungranted = new Set<string>()
  /** The commands of those requests that are in flight, and may still set the key. */
  readonly #takesInFlight = new Map<string, Promise<unknown>>()

  constructor(format: PlainKeyFormat, transport: PlainKeyTransport, overrides?: PlainKeyOverrides) {
    this.#format = format
    this.#transport = transport
    this.#queuePrefix = overrides?.queuePrefix ?? 'lock:'
    this.#gapMs = overrides?.gapMs ?? GAP_MS
  }

  execute(commands: readonly Command[]): Promise<unknown>[] {
    const last = commands.at(-1)
    // Only the last command may take several steps, because a later one would overtake it.
    if (last?.op === 'release' && last.durable && this.#isShared(last)) {
      const earlier = this.#executeBatch(commands.slice(0, -1))
      const name = getQueueName(last)
      const ofName = earlier.filter((_, index) => getQueueName(commands[index]!) === name)
      return [...earlier, Promise.allSettled(ofName).then(() => this.#releaseDetached(last))]
    }
    return this.#executeBatch(commands)
  }

  /** Passes the whole batch to the queue, which keeps its order and its pipelining. */
  #executeBatch(commands: readonly Command[]): Promise<unknown>[] {
    const adapted = commands.map((command) => this.#adaptForQueue(command))
    return this.#transport.executeOnQueue(adapted).map((onQueue, index) => {
      const command = commands[index]!
      return this.#isShared(command) ? this.#executeOnKey(command, onQueue) : onQueue
    })
  }

  /** A wrong key excludes nothing and causes no error, so an operator has to compare it. */
  async diagnose(lockPrefix: string): Promise<Diagnostic> {
    const name = `${this.#queuePrefix}${lockPrefix}example`
    try {
      await this.#check({ name, ownerToken: '' })
    } catch (error) {
      const check = getErrorCode(error) === 'PERMISSION_DENIED' ? 'permissions' : 'availability'
      return errorDiagnostic(check, getErrorMessage(error))
    }
    return okDiagnostic(
      'plain keys',
      `the lock "example" also holds the key "${this.#getKey(name)}"; ` +
        'it excludes only the clients that use exactly that key',
    )
  }

  /** Returns the plain key of a queue, if it has one. */
  findKey(queueName: string): string | undefined {
    return queueName.startsWith(this.#queuePrefix) ? this.#getKey(queueName) : undefined
  }

  #isShared(command: Command): boolean {
    return getQueueName(command).startsWith(this.#queuePrefix)
  }

  #adaptForQueue(command: Command): Command {
    if (!this.#isShared(command)) return command
    if (command.op === 'acquire') {
      const { request } = command
      // A read lock is rejected, and must not block others meanwhile.
      if (isReader(command)) return { op: 'inspect', name: request.name, maxWaiters: 0 }
      this.#ungranted.add(request.ownerToken)
      const ttlMs = Math.min(request.ttlMs, MAX_PROVISIONAL_TTL_MS)
      return { ...command, request: { ...request, ttlMs } }
    }
    if (command.op !== 'renew' || !this.#ungranted.has(command.ref.ownerToken)) return command
    return { ...command, ttlMs: Math.min(command.ttlMs, MAX_PROVISIONAL_TTL_MS) }
  }

  async #executeOnKey(command: Command, onQueue: Promise<unknown>): Promise<unknown> {
    switch (command.op) {
      case 'acquire':
        if (!isReader(command)) return this.#track(command.request, this.#hold(command, onQueue))
        await onQueue
        throw new BackendError(
          'INVALID_CONFIG',
          'redis: with plainKeys, a lock is exclusive, so there is no read lock; use the write lock',
        )
      case 'renew':
        return this.#track(command.ref, this.#hold(command, onQueue))
      case 'release':
        return this.#release(command, onQueue)
      case 'inspect':
        return this.#inspect(command, onQueue as Promise<QueueSnapshot | null>)
      case 'forceRelease': {
        // The key goes last. Without it, the holder's renewal could not name the cause of the loss.
        const wasQueued = await onQueue
        const ref = { ...command, ownerToken: '' }
        const other = await this.#run(command, 'force', ref, command.retainMs)
        return wasQueued || !other
      }
    }
  }

  #track({ ownerToken }: RequestRef, result: Promise<AcquireResult>): Promise<AcquireResult> {
    if (!this.#ungranted.has(ownerToken)) return result
    const settled = Promise.allSettled([this.#takesInFlight.get(ownerToken), result]).then(() => {
      if (this.#takesInFlight.get(ownerToken) === settled) this.#takesInFlight.delete(ownerToken)
    })
    this.#takesInFlight.set(ownerToken, settled)
    return result.then((value) => {
      if (value.status !== 'waiting') this.#ungranted.delete(ownerToken)
      return value
    })
  }

  /** Takes or extends the key of a request that holds the queue. */
  async #hold(
    command: AcquireCommand | RenewCommand,
    onQueue: Promise<unknown>,
  ): Promise<AcquireResult> {
    const isAcquire = command.op === 'acquire'
    const { name, ownerToken } = isAcquire ? command.request : command.ref
    const { ttlMs } = isAcquire ? command.request : command
    const ref = { name, ownerToken }
    const isProvisional = this.#ungranted.has(ownerToken) && ttlMs > MAX_PROVISIONAL_TTL_MS
    const result = (await onQueue) as AcquireResult
    if (result.status === 'waiting') return result
    if (result.status === 'not-found') {
      // The notification of a forced release can overtake the operator's change of the key.
      if (result.forceReleased && !this.#ungranted.has(ownerToken))
        await Promise.allSettled([this.#run(command, 'release', ref, LOCK_DELAY_MS)])
      else await this.#abandon(ref)
      return result
    }
    if (result.status === 'rejected') {
      // The holder of the queue may itself be waiting for the key.
      const other = await this.#check(ref)
      return other && !other.isFree && other.fencingToken === 0 ? toRejection(other) : result
    }
    const mayTake = this.#ungranted.has(ownerToken)
    const operation = mayTake ? (isAcquire ? 'take' : 'claim') : 'extend'
    const { fencingToken } = result
    const keyTtlMs = Math.max(isProvisional ? 0 : ttlMs, result.ttlMs)
    const other = await this.#run(command, operation, { ...ref, fencingToken }, keyTtlMs)
    if (!other && isProvisional) {
      this.#ungranted.delete(ownerToken)
      const renewal = { op: 'renew', ref, ttlMs } as const
      return this.#hold(renewal, this.#sendToQueue(renewal))
    }
    if (!other) return result
    if (!mayTake) return this.#handleLostKey({ op: 'renew', ref, ttlMs })
    if (!isAcquire || command.request.blocking)
      return { ...result, status: 'waiting', ahead: 1, retryAfterMs: POLL_INTERVAL_MS }
    await this.#abandon(ref)
    return toRejection(other)
  }

  /** A forced release may have come between the two steps of a renewal. Only the queue can tell. */
  async #handleLostKey(renewal: RenewCommand): Promise<AcquireResult> {
    const [onQueue] = await Promise.allSettled([
      this.#sendToQueue(renewal) as Promise<AcquireResult>,
      this.#abandon(renewal.ref, LOSS_GRACE_MS),
    ])
    const isRemoved = onQueue.status === 'fulfilled' && onQueue.value.status === 'not-found'
    return isRemoved ? onQueue.value : { status: 'not-found' }
  }

  /** Removes what is left of a request that has only the queue or only the key. */
  async #abandon(ref: RequestRef, retainMs = 0): Promise<void> {
    const command = { op: 'release', ref, retainMs } as const
    // Both parts expire, so a failure must not hide the result.
    await Promise.allSettled([this.#run(command, 'release', ref), this.#sendToQueue(command)])
  }

  async #release(command: ReleaseCommand, onQueue: Promise<unknown>): Promise<unknown> {
    const { ref, retainMs } = command
    const wasUngranted = this.#ungranted.delete(ref.ownerToken)
    const release = () => this.#run(command, 'release', ref, retainMs)
    const onKey = this.#takesInFlight.get(ref.ownerToken)?.then(release) ?? release()
    const [other, wasQueued] = await Promise.all([onKey, onQueue])
    return wasQueued && (wasUngranted || !other)
  }

  /**
   * Any process may renew or release a detached lease at the same time, and removes the rest of a
   * lease that it finds half released. So the key is read first, and the queue picks the winner.
   */
  async #releaseDetached(command: ReleaseCommand): Promise<unknown> {
    const { ref, retainMs } = command
    const other = await this.#check(ref)
    try {
      return (await this.#sendToQueue(command)) && !other
    } finally {
      await this.#run(command, 'release', ref, retainMs)
    }
  }

  async #inspect(
    { name, holder }: InspectCommand,
    onQueue: Promise<QueueSnapshot | null>,
  ): Promise<QueueSnapshot | null> {
    const checking = this.#check(holder ?? { name, ownerToken: '' })
    const [other, snapshot] = await Promise.all([checking, onQueue])
    if (holder) return other ? null : snapshot
    const { holders = [], waiters = [] } = snapshot ?? {}
    if (!other || other.isFree || other.fencingToken === holders[0]?.fencingToken) return snapshot
    const { remainingMs, metadata, fencingToken } = other
    const keyHolder = {
      // The contract needs a fencing token. `isPlainKey` in the metadata keeps it from being shown.
      fencingToken: fencingToken || 1,
      weight: MAX_CAPACITY,
      ageMs: 0,
      heldMs: 0,
      // A key of ours without a request, as after a forced release by a client without the option.
      retained: fencingToken > 0,
    }
    return {
      ...snapshot,
      name,
      capacity: MAX_CAPACITY,
      holders: [{ ...keyHolder, remainingMs, metadata }],
      waiters: [...holders.map(({ heldMs: _, ...waiter }) => waiter), ...waiters],
    }
  }

  #sendToQueue(command: Command): Promise<unknown> {
    return this.#transport.executeOnQueue([command])[0]!
  }

  #check(ref: RequestRef): Promise<OtherKey | undefined> {
    return this.#run({ op: 'inspect', name: ref.name }, 'check', ref)
  }

  #getKey(queueName: string): string {
    const { before, after } = this.#format
    return `${before}${queueName.slice(this.#queuePrefix.length)}${after}`
  }

  /** Resolves with `undefined` if the key is the caller's. */
  async #run(
    command: Command,
    operation: KeyOperation,
    { name, ownerToken, fencingToken = 0 }: RequestRef,
    ttlMs = 0,
  ): Promise<OtherKey | undefined> {
    const key = this.#getKey(name)
    const args = [operation, ownerToken, fencingToken, Math.ceil(ttlMs), this.#gapMs].map(String)
    const reply = await this.#transport.run(command, SCRIPT, key, args).catch((error: unknown) => {
      throw this.#explainDenial(error, key)
    })
    if (reply === 1) return undefined
    // Any other reply is no grant. The client checks the numbers.
    const [pttl = NaN, keyToken = NaN] = [reply].flat().map(Number)
    // Such a key may be application data that happens to have the name of the lock.
    const label = `Redis key ${key}${pttl === -1 ? ', which never expires' : ''}`
    const foreignOwner = keyToken === 0 && { foreignKey: key, isPlainKey: true }
    return {
      isFree: pttl === -2,
      fencingToken: keyToken,
      remainingMs: pttl < 0 ? UNKNOWN_TTL_MS : pttl,
      metadata: JSON.stringify({ label, ...foreignOwner }),
    }
  }

  #explainDenial(error: unknown, key: string): unknown {
    const { cause } = error as Partial<Error>
    if (!/\bNOPERM .*\bkeys?\b/.test(getErrorMessage(cause))) return error
    const { before, after } = this.#format
    return new BackendError(
      'PERMISSION_DENIED',
      `redis: this user may not access the plain key "${key}"; grant ~${before}*${after} in its ACL`,
      { cause },
    )
  }
}

function isReader({ request }: AcquireCommand): boolean {
  return request.weight !== request.capacity
}

function toRejection({ remainingMs, metadata }: OtherKey): AcquireResult {
  return { status: 'rejected', reason: 'busy', retryAfterMs: remainingMs, holderMetadata: metadata }
}
