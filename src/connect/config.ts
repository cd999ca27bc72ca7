/** Validates the options of `connect`, and creates a client for a backend. */

import { debuglog } from 'node:util'
import { watchReleaseRequests } from '../admin/request-release.ts'
import { type Backend, REQUEST_TIMEOUT_MS } from '../contract.ts'
import { type ClientLimits, createClientServices } from '../core/client-services.ts'
import { overrideDefaults } from '../core/request/options.ts'
import { resolvePolicy } from '../core/request/policy.ts'
import { closeOnSignal } from '../core/shutdown/signal-handler.ts'
import { watchSlowAcquire } from '../core/slow-acquire.ts'
import { ArgumentTypeError } from '../errors/errors.ts'
import { Locks } from '../locks.ts'
import { Log, type Logger } from '../log/log.ts'
import { backgroundContext, callApplication, runInBackground } from '../runtime/async-context.ts'
import { realRuntime, type Runtime } from '../runtime/runtime.ts'
import { describeValue } from '../util/describe-value.ts'
import type { Duration } from '../validation/duration.ts'
import {
  checkOptionNames,
  checkName,
  checkOptionalBoolean,
  checkOptionalString,
  isObject,
  parseFiniteDuration,
  parseLimit,
} from '../validation/validate.ts'

/** Options for `connect()`. Durations that are numbers are milliseconds. */
export interface ConnectOptions {
  /**
   * Prepended to every lock name, to separate applications that share a server. Errors and events
   * omit it, while the CLI uses the full name.
   *
   * @defaultValue `''`
   */
  readonly prefix?: string | undefined
  /**
   * The default time for which a lock survives without a renewal. See {@link LeaseOptions.ttl}.
   *
   * @defaultValue `'15s'`, or `'10m'` with the local `file:` backend
   */
  readonly ttl?: Duration | undefined
  /**
   * The default maximum time to wait for a lock. See {@link WaitOptions.wait}.
   *
   * @defaultValue no limit for a busy lock, but 5 s for an unavailable server (longer for a caller
   *   that is already queued)
   */
  readonly wait?: Duration | undefined
  /**
   * The default for how many calls of this client may wait for one name. Elections and jobs do not
   * inherit it. Prefer to set it on a busy call, because a default also refuses harmless bursts on
   * other names. See {@link WaitOptions.maxWaiters}.
   *
   * @defaultValue `Infinity`
   */
  readonly maxWaiters?: number | undefined
  /**
   * The default for how long before its expiry a lease counts as lost. See
   * {@link LeaseOptions.margin}.
   *
   * @defaultValue 10% of the TTL, and at least 100 ms
   */
  readonly margin?: Duration | undefined
  /**
   * The default maximum time to hold a lock, a multi-lock or a semaphore's permits, so that a
   * function that hangs cannot block others for ever. Elections, jobs and detached leases do not
   * inherit it. See {@link LeaseOptions.maxHold}.
   *
   * @defaultValue no limit, because work that outlasts its hold can overlap with the next holder.
   *   A hold of over a minute causes the warning `HOLDFAST_LONG_HOLD`
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect('redis://localhost', { maxHold: '1m' })
   * ```
   */
  readonly maxHold?: Duration | undefined
  /** The default description of this client's requests. See {@link LeaseOptions.label}. */
  readonly label?: string | undefined
  /**
   * How long `run` waits for its function after a lease loss, and how long `close` waits for
   * running functions.
   *
   * @defaultValue `'5s'`
   */
  readonly grace?: Duration | undefined
  /**
   * How many jobs this client runs at once. A job that waits for its turn holds no lease, uses up no
   * attempt, and is free for another replica. {@link Job.run} waits for its turn too, regardless of
   * its `wait`. The calls of `run` inside a job's function are part of that job, and are not counted.
   *
   * @defaultValue `Infinity`
   */
  readonly jobConcurrency?: number | undefined
  /**
   * Closes the client on SIGINT, SIGTERM and SIGUSR2 (nodemon), and then lets the signal end the
   * process. A second signal ends it at once. If the application has its own listener for a
   * signal, holdfast ignores that signal. The `signal` of a lease from `acquire` aborts, but the
   * lease stays valid until you release it, for at most 2 s.
   *
   * It is meant for scripts and for development. Do not use it in a server or a queue worker: it
   * does not drain requests or queue jobs, so those in flight fail with `CLOSED`.
   *
   * Without it, a signal ends the process at once, and its locks on a server stay held until
   * they expire.
   *
   * @defaultValue `false`
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect('redis://localhost', { handleSignals: true })
   * ```
   */
  readonly handleSignals?: boolean | undefined
  /**
   * A logger such as pino, winston or `console`. It gets this client's warnings, which are then not
   * process warnings, and at debug level its reconnects, retries and backoff. Owner tokens and
   * passwords are never logged. See {@link Logger} for the warning codes. `NODE_DEBUG=holdfast`
   * prints the same messages to stderr.
   *
   * @defaultValue none: warnings are process warnings
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect('redis://localhost', { logger: console })
   * ```
   */
  readonly logger?: Logger | undefined
  /**
   * Replaces clocks, timers and randomness, for tests with `simulatedTime()`.
   *
   * @defaultValue the real clocks and timers
   */
  readonly runtime?: Runtime | undefined
  /**
   * Redis only: the number of replicas that must acknowledge each grant and renewal. This makes
   * it less likely that a failover loses a lock, and adds latency. Use half of your replicas,
   * rounded up: if all of them must acknowledge, locks stop while any server is down. It can also
   * be set in the URL, as in `redis://host?replicas=1`.
   *
   * @defaultValue `0`
   */
  readonly replicas?: number | undefined
  /**
   * Redis only: makes each exclusive lock also hold a plain key, so that it excludes clients that
   * lock with `SET key value NX PX`, and they exclude it. The value is that key, with one `*` for
   * the lock's full name: `'*'` for redlock, redsync and redis-py, and `'mutex:*'` for
   * redis-semaphore. It can also be set in the URL, as in `redis://host?plainKeys=*`.
   *
   * The `keyPrefix` of a driver client precedes the key, unless the pattern or `prefix` already
   * begins with it. `locks.admin.diagnose()` shows the result. Neither `keyPrefix` nor the pattern
   * keeps the locks of two environments apart, so give each one a `prefix`. Read locks are
   * rejected, and semaphores and elections are not shared.
   *
   * @defaultValue none: locks exclude only holdfast's clients
   */
  readonly plainKeys?: string | undefined
  /**
   * Redis only: accepts a server that can evict keys, which is one with a `maxmemory` and any
   * `maxmemory-policy` but `noeviction`. When its memory is full, such a server can evict a held
   * lock and grant it a second time, or lose the record of a job and repeat its run. It can also be
   * set in the URL, as in `redis://host?allowEviction=true`. Other backends ignore it, so the same
   * options work with `memory:` in a test.
   *
   * @defaultValue `false`: new locks on such a server fail with `INVALID_CONFIG`
   */
  readonly allowEviction?: boolean | undefined
}

/** Overrides the internal timeouts and limits of a client, for tests and simulations. */
export type InternalLimits = {
  readonly [K in Exclude<keyof ClientLimits, 'graceMs' | 'jobConcurrency'>]?:
    | ClientLimits[K]
    | undefined
}

/** Enough for 80,000 commands per second to a server that is 50 ms away. */
const MAX_IN_FLIGHT = 4096
/**
 * Throughput is nearly the same for limits from 1 to 32. A higher limit keeps the order strict for
 * more callers, but one client's batch then delays all other clients, and each waiter polls.
 */
const WAITER_SLOTS_PER_NAME = 32
const SLOW_ACQUIRE_AFTER_MS = 5000
const SLOW_ACQUIRE_INTERVAL_MS = 60_000

const CONNECT_OPTION_NAMES: ReadonlySet<string> = new Set([
  'prefix',
  'ttl',
  'wait',
  'maxWaiters',
  'margin',
  'maxHold',
  'label',
  'grace',
  'jobConcurrency',
  'handleSignals',
  'logger',
  'runtime',
  'replicas',
  'plainKeys',
  'allowEviction',
])

/** Creates the client for a backend. */
export function createLocks(
  backend: Backend,
  options: ConnectOptions,
  limits: InternalLimits = {},
): Locks {
  const { prefix = '', ttl, wait, margin, maxHold, label, runtime = realRuntime } = options
  const {
    requestTimeoutMs = REQUEST_TIMEOUT_MS,
    maxInFlight = MAX_IN_FLIGHT,
    waiterSlotsPerName = WAITER_SLOTS_PER_NAME,
    slowAcquireAfterMs = SLOW_ACQUIRE_AFTER_MS,
    slowAcquireIntervalMs = SLOW_ACQUIRE_INTERVAL_MS,
  } = limits
  const { grace = '5s', handleSignals = false, maxWaiters, jobConcurrency = Infinity } = options
  const policy = resolvePolicy(backend.policy)
  const {
    waiterTtlMs = policy.waiterTtlMs,
    claimTimeoutMs = Math.min(policy.claimTimeoutMs, waiterTtlMs),
  } = limits
  const log = createLog(options)
  const builtIn = {
    prefix,
    ttlMs: policy.ttlMs,
    renewalTtlMs: policy.renewalTtlMs,
    waitMs: undefined,
    maxWaiters: Infinity,
    marginMs: undefined,
    label,
    recordsCallSites: log.isNodeDebugEnabled,
  }
  const defaults = overrideDefaults('connect', builtIn, { ttl, wait, maxWaiters, margin, maxHold })
  const clientLimits = {
    requestTimeoutMs,
    maxInFlight,
    waiterSlotsPerName,
    waiterTtlMs,
    claimTimeoutMs,
    graceMs: parseFiniteDuration(grace, 'grace'),
    jobConcurrency: parseLimit(jobConcurrency, 'jobConcurrency'),
    slowAcquireAfterMs,
    slowAcquireIntervalMs,
    isBackendBorrowed: limits.isBackendBorrowed,
  }
  const hooks = { watchSlowAcquire, watchReleaseRequests }
  // An application may create its client during the first request that needs one.
  const client = runInBackground(() =>
    createClientServices(backend, runtime, clientLimits, hooks, log),
  )
  // All listeners of a signal share the first one's async context, so it must not suppress traces.
  if (handleSignals)
    client.shutdown.afterClose(
      backgroundContext.runInAsyncScope(() => closeOnSignal(client.shutdown)),
    )
  return new Locks({ client, defaults })
}

/** Creates the log for a client or its backend. They share no warning, so each has its own. */
export function createLog({ logger, runtime = realRuntime }: ConnectOptions): Log {
  // In workerd, `debuglog` is enabled even without `NODE_DEBUG`.
  const printDebug = process.env['NODE_DEBUG'] ? debuglog('holdfast') : undefined
  return new Log(runtime, logger, printDebug, callApplication)
}

/**
 * Whether the only argument of `connect` is options instead of a target: a plain object that has no
 * methods, and names at least one option. An empty object may be a missing setting, which must not
 * select `HOLDFAST_URL`.
 */
export function isConnectOptions(value: unknown): value is ConnectOptions {
  if (!isObject(value)) return false
  // Recognize a plain object by the length of its prototype chain. Comparing with
  // `Object.prototype` would fail for an object from another realm, as in Jest.
  const prototype: unknown = Object.getPrototypeOf(value)
  const isPlain = prototype === null || Object.getPrototypeOf(prototype) === null
  return (
    isPlain &&
    Object.keys(value).some((key) => CONNECT_OPTION_NAMES.has(key)) &&
    Object.values(value).every((field) => typeof field !== 'function')
  )
}

export function checkConnectOptions(options: ConnectOptions): void {
  checkOptionNames(options, CONNECT_OPTION_NAMES)
  const { prefix, label, logger, runtime, handleSignals, allowEviction } = options
  if (prefix !== undefined && prefix !== '') checkName(prefix, 'prefix')
  checkOptionalString(label, 'label')
  checkOptionalBoolean(handleSignals, 'handleSignals')
  checkOptionalBoolean(allowEviction, 'allowEviction')
  const isLogger = typeof logger?.warn === 'function' && typeof logger.debug === 'function'
  if (logger !== undefined && !isLogger)
    throw new ArgumentTypeError(
      `logger is ${describeValue(logger)}; pass pino, winston, console, or an object with the methods warn and debug`,
    )
  if (runtime !== undefined && typeof (runtime as Partial<Runtime> | null)?.after !== 'function')
    throw new ArgumentTypeError(
      `runtime is ${describeValue(runtime)}; pass a runtime from simulatedTime()`,
    )
}
