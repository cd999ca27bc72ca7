/** Implements `connect` for every entry point: selects the backend for a URL or a driver client. */

import {
  type BackendDefinition,
  type BackendKind,
  type BackendSettings,
  SCHEMES_BY_KIND,
} from '../backend-kit/backend-definition.ts'
import { rejectUnsupportedClient } from '../backend-kit/unsupported-clients.ts'
import { normalizeUrl } from '../backend-kit/url/parse-url.ts'
import { memoryBackend } from '../backends/memory/index.ts'
import type { MongoLike } from '../backends/mongodb/index.ts'
import type { MysqlPool } from '../backends/mysql/url.ts'
import type { PostgresLike } from '../backends/postgres/index.ts'
import type { RedisLike } from '../backends/redis/index.ts'
import { type Backend, REQUEST_TIMEOUT_MS } from '../contract.ts'
import { ArgumentTypeError, BackendError } from '../errors/errors.ts'
import { getDependencies, type Locks } from '../locks.ts'
import { isWorkerd } from '../runtime/is-workerd.ts'
import { describeValue } from '../util/describe-value.ts'
import { checkArguments } from '../validation/check-arguments.ts'
import { isObject } from '../validation/validate.ts'
import {
  checkConnectOptions,
  type ConnectOptions,
  createLocks,
  createLog,
  type InternalLimits,
  isConnectOptions,
} from './config.ts'
import {
  DefaultFileBackend,
  createMissingUrlBackend,
  isBlankTarget,
  missingUrlError,
} from './missing-url.ts'
import { countOpenClient } from './open-clients.ts'
import { describeUnknownUrl } from './unknown-url.ts'
import { withWorkerdDefaults } from './workerd-options.ts'

/** A Drizzle database, which exposes its driver client as `$client`. */
export interface DrizzleLike {
  /** The driver's client or pool. */
  readonly $client: unknown
}

/**
 * Where the locks are stored: a URL, a backend, or an existing client of ioredis, node-redis, pg,
 * postgres.js, PGlite, mysql2, mongodb or Drizzle.
 *
 * Given a driver client, holdfast opens its own connections to the same server, so that a busy pool
 * does not delay renewals. PGlite, which runs in this process, is used directly.
 */
export type Target =
  | string
  | Backend
  | RedisLike
  | PostgresLike
  | MysqlPool
  | MongoLike
  | DrizzleLike

export type ConnectArguments = [
  targetOrOptions?: Target | ConnectOptions | undefined,
  options?: ConnectOptions,
]

/**
 * The backends that an entry point includes, apart from `memory:`, which all include for tests.
 * `holdfast/store` has none.
 */
export type EntryPoint = readonly BackendDefinition[]

/** Creates a lock client from the arguments of an entry point's `connect`. */
export function connectWith(
  entryPoint: EntryPoint,
  args: ConnectArguments,
  limits: InternalLimits = {},
): Locks {
  checkNodeVersion()
  checkArguments(args, ['any', 'options'], "connect(url, { prefix: 'shop:' })")
  const [first, second = {}] = args
  const hasOnlyOptions = args.length === 1 && isConnectOptions(first)
  const isTargetOmitted = args.length === 0 || hasOnlyOptions
  const givenTarget = isTargetOmitted ? process.env['HOLDFAST_URL'] : first
  const usesDefaultFiles = isTargetOmitted && givenTarget === undefined && isFileOnly(entryPoint)
  const target = usesDefaultFiles ? 'file:' : givenTarget
  const givenOptions = hasOnlyOptions ? first : second
  checkConnectOptions(givenOptions)
  const options = isWorkerd() ? withWorkerdDefaults(givenOptions) : givenOptions
  let backend = isBlankTarget(target)
    ? createMissingUrlBackend({
        target,
        isFromEnvironment: isTargetOmitted,
        hasFileBackend: hasFileBackend(entryPoint),
      })
    : createBackendForTarget(entryPoint, target, options, limits.requestTimeoutMs)
  if (usesDefaultFiles) backend = new DefaultFileBackend(backend)
  // A backend object is already configured, so these options cannot be applied to it.
  const redisOption = (['replicas', 'plainKeys'] as const).find((key) => options[key] !== undefined)
  if (redisOption && (!/^(?:redis|none)$/.test(backend.kind) || backend === target))
    throw new ArgumentTypeError(`the option ${redisOption} is only for redis:`)
  const locks = createLocks(backend, options, { isBackendBorrowed: backend === target, ...limits })
  const source = unwrapTarget(target) as string | object
  if (opensConnections(source, backend)) {
    const log = createLog(options)
    const countClosed = countOpenClient(source, backend.kind, options.prefix, log, connectWith)
    getDependencies(locks).client.shutdown.afterClose(async () => countClosed())
  }
  return locks
}

function hasFileBackend(entryPoint: EntryPoint): boolean {
  return entryPoint.some(({ kind }) => kind === 'file')
}

/** Whether this is `holdfast/file`. A program that imports it has chosen local files. */
function isFileOnly(entryPoint: EntryPoint): boolean {
  return entryPoint.length === 1 && hasFileBackend(entryPoint)
}

/**
 * `engines` requires Node.js 26. This refuses only the versions that would fail later, with a
 * `TypeError` for a missing built-in.
 */
function checkNodeVersion(): void {
  // Other runtimes report a version of Node.js too. Node.js 20 has no `navigator`.
  if (!(globalThis.navigator?.userAgent ?? 'Node.js').startsWith('Node.js')) return
  const [major = 0, minor = 0] = process.versions.node.split('.').map(Number)
  if (major < 22 || (major === 22 && minor < 13))
    throw new BackendError(
      'INVALID_CONFIG',
      `holdfast needs Node 26 or later; this is Node ${process.versions.node}. Install a newer Node.`,
    )
}

/** Whether a client opens its own connections or files. A backend object and PGlite bring theirs. */
function opensConnections(target: string | object, backend: Backend): boolean {
  const isPglite = backend.kind === 'postgres' && 'exec' in Object(target)
  return backend !== target && !/^(?:memory|none)$/.test(backend.kind) && !isPglite
}

/** Returns the normalized URL, the driver client of a Drizzle database, or else `target` itself. */
function unwrapTarget(target: unknown): unknown {
  if (typeof target === 'string') return normalizeUrl(target)
  return (Object(target) as Partial<DrizzleLike>).$client ?? target
}

export function createBackendForTarget(
  entryPoint: EntryPoint,
  rawTarget: unknown,
  options: ConnectOptions,
  requestTimeoutMs: number = REQUEST_TIMEOUT_MS,
): Backend {
  const target = unwrapTarget(rawTarget)
  if (isBlankTarget(target))
    throw missingUrlError({
      target,
      isFromEnvironment: false,
      hasFileBackend: hasFileBackend(entryPoint),
    })
  if (target === 'memory:') return memoryBackend({ clocks: options.runtime })
  const { replicas, plainKeys, allowEviction, prefix } = options
  const settings = {
    requestTimeoutMs,
    replicas,
    plainKeys,
    allowEviction,
    prefix,
    log: createLog(options),
  }
  if (typeof target === 'string') return createBackendByScheme(entryPoint, target, settings)
  if (isBackend(target)) return target
  // Accept functions as well as objects, because a postgres.js client is a function.
  if (isObject(target) || typeof target === 'function') {
    rejectUnsupportedClient(target)
    for (const definition of entryPoint) {
      const backend = definition.fromClient?.(target, settings)
      if (backend) return backend
    }
  }
  throw unknownTargetError(entryPoint, target)
}

/** Recognizes a `Backend` by two methods, because many database clients also have `execute`. */
export function isBackend(target: unknown): target is Backend {
  return 'execute' in Object(target) && 'diagnose' in Object(target)
}

/** Returns the name of an entry point that has at most one backend, such as `holdfast/redis`. */
function getImportName([definition]: EntryPoint): string {
  return definition?.importName ?? `holdfast/${definition?.kind ?? 'store'}`
}

function getSchemes(kind: string): readonly string[] {
  return SCHEMES_BY_KIND[kind as BackendKind] ?? [kind]
}

function createBackendByScheme(
  entryPoint: EntryPoint,
  url: string,
  settings: BackendSettings,
): Backend {
  const scheme = /^([a-z][a-z0-9+.-]*):/.exec(url)?.[1]
  const definition = entryPoint.find(({ kind }) => getSchemes(kind).includes(scheme ?? ''))
  if (definition) return definition.fromUrl(url, settings)
  if (scheme === 'kubernetes')
    throw new BackendError(
      'INVALID_CONFIG',
      "connect got a URL that starts with kubernetes:; import connect from 'holdfast/kubernetes'",
    )
  const [kind] =
    Object.entries(SCHEMES_BY_KIND).find(([, schemes]) => schemes.includes(scheme ?? '')) ?? []
  if (kind === undefined) {
    const schemes = entryPoint.flatMap((each) => getSchemes(each.kind))
    throw new BackendError('INVALID_CONFIG', describeUnknownUrl(url, schemes))
  }
  throw new BackendError(
    'INVALID_CONFIG',
    `${getImportName(entryPoint)} got a URL that starts with ${scheme}:; import connect from 'holdfast/${kind}' or from 'holdfast'`,
  )
}

function unknownTargetError(entryPoint: EntryPoint, target: unknown): ArgumentTypeError {
  if (typeof Object(target).compareAndSet === 'function')
    return new ArgumentTypeError("connect got a custom store; import connect from 'holdfast/store'")
  const drivers = entryPoint.flatMap((definition) => definition.drivers).join(', ')
  const accepted =
    drivers === '' ? 'a URL or a backend' : `a URL, a backend, or a client of ${drivers}`
  const alternative =
    entryPoint.length === 1
      ? `${getImportName(entryPoint)} has only one backend; for other clients, import connect from 'holdfast'`
      : 'Or call connect() to use HOLDFAST_URL'
  return new ArgumentTypeError(
    `connect got ${describeValue(target)}; pass ${accepted}. With an ORM, pass its URL. ${alternative}`,
  )
}
