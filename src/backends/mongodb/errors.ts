/** Translates the errors of the MongoDB driver into those of the contract. */

import { type ErrorRule, toBackendError } from '../../backend-kit/error-mapping.ts'
import { getErrorMessage } from '../../errors/error-info.ts'
import type { BackendError } from '../../errors/errors.ts'

export const MAX_TIME_EXPIRED = 50
export const AUTHENTICATION_FAILED = 18
/** BadValue, InvalidOptions, CommandNotSupported, NotImplemented, and DocumentDB's own code. */
const UNSUPPORTED_OPTION_CODES: ReadonlySet<unknown> = new Set([2, 72, 115, 238, 303])
/**
 * The server's codes for states that pass, mostly by their category in `error_codes.yml`. Those of a
 * secondary and of a write concern have their own rules.
 */
const TRANSIENT_CODES = {
  network: [6, 7, 89, 202, 317, 384, 9001, 56846],
  failover: [90, 91, 94, 133, 134, 187, 189, 211, 216, 11600, 11602, 13436],
  interruption: [24, 50, 262, 279, 355, 407, 11601, 46841, 10045600],
  conflict: [46, 112, 117, 215, 358, 412, 50915],
  lostCursorOrSnapshot: [43, 175, 237, 239, 246, 250, 272],
  shardMigration: [63, 150, 249, 406, 453, 13388, 91331],
  // The last one is the rate limit of Cosmos DB.
  overload: [261, 365, 402, 433, 449, 450, 462, 16500],
}
/** The labels with which a server asks for a retry, whatever the code. */
const TRANSIENT_LABELS = ['RetryableError', 'RetryableWriteError', 'SystemOverloadedError']
/**
 * Rules that map driver errors to `BackendError` codes. Each pattern is matched against the error's
 * class name and server code, followed by its message.
 */
const ERROR_RULES: readonly ErrorRule[] = [
  [/^Mongo(?:Compatibility|Parse|InvalidArgument|Missing\w+)Error /, 'INVALID_CONFIG'],
  // Atlas uses code 8000 for all of its own errors.
  [/^\w+ (?:14031 |8000 .*quota)/, 'STORE_FULL'],
  [
    /^\w+ 13 .*requires authentication/,
    'PERMISSION_DENIED',
    'add the user and password to the URL',
  ],
  // The driver authenticates against the URL's database, but the Docker image creates its user in
  // `admin`.
  [
    /^\w+ 18 /,
    'PERMISSION_DENIED',
    'check the password. If the user was created in the database admin, add authSource=admin to the URL',
  ],
  // The write concern timed out, or cannot be satisfied.
  [
    /^\w+ (?:64|100) /,
    'NOT_REPLICATED',
    'a lock needs a majority of the members that store data; check their health',
  ],
  [
    /^\w+ (?:10107|13435|10058) /,
    'UNAVAILABLE',
    'this server is a secondary. If this persists, use the URL of the replica set',
  ],
  [new RegExp(`^\\w+ (?:${Object.values(TRANSIENT_CODES).flat().join('|')}) `), 'UNAVAILABLE'],
]

/** In Docker, replica set members often advertise addresses that only other containers can reach. */
const ANNOUNCED_ADDRESS_ADVICE =
  'this address comes from the replica set, and not from the URL. If there is only one server, add directConnection=true to the URL'

/**
 * Explains why no server is reachable.
 *
 * @param isHostFromUrl - Whether any of the servers is named in the URL.
 */
export function createUnreachableError(
  error: Error | null | undefined,
  setName: string | null,
  isHostFromUrl: boolean,
): Error {
  if (!error) return new Error(`none of these servers belongs to the replica set ${setName}`)
  const message = `${error.message}; ${ANNOUNCED_ADDRESS_ADVICE}`
  return isHostFromUrl ? error : new Error(message, { cause: error })
}

/**
 * Explains why the driver has found no primary. Returns `undefined` if the URL's servers are silent.
 *
 * @param servers - The driver's view of each server. An `RSGhost` is in no replica set yet.
 * @param isHostFromUrl - Whether any of the servers is named in the URL.
 */
export function createNoPrimaryError(
  servers: readonly { readonly address: string; readonly type: string }[],
  isHostFromUrl: boolean,
): Error | undefined {
  const serverTypes = servers.map(({ type }) => type)
  if (serverTypes.every((type) => type === 'Unknown')) {
    if (isHostFromUrl) return undefined
    const addresses = servers.map(({ address }) => address).join(', ')
    return new Error(`${addresses} did not reply; ${ANNOUNCED_ADDRESS_ADVICE}`)
  }
  const question = serverTypes.includes('RSGhost') ? '; has the replica set been initiated?' : ''
  return new Error(`there is no primary${question}`)
}

export function getServerErrorCode(thrown: unknown): number | undefined {
  const { code } = Object(thrown) as { readonly code?: unknown }
  return typeof code === 'number' ? code : undefined
}

function hasTransientLabel(thrown: unknown): boolean {
  const { errorLabels } = Object(thrown) as { readonly errorLabels?: unknown }
  return Array.isArray(errorLabels) && TRANSIENT_LABELS.some((label) => errorLabels.includes(label))
}

export function isUnsupportedOptionError(thrown: unknown): boolean {
  return UNSUPPORTED_OPTION_CODES.has(getServerErrorCode(thrown))
}

function createPermissionRules(collectionName: string): ErrorRule[] {
  const advice = `this user needs the role readWrite on that database, or the actions find, insert, update, createIndex and changeStream on the collection "${collectionName}". To lock in another collection, connect every client with a URL that has lockCollection=NAME`
  return [
    // The second pattern is Atlas's message.
    [/^\w+ (?:13 |8000 .*not allowed to do action)/, 'PERMISSION_DENIED', advice],
    [
      /^\w+ 8000 .*(?:bad auth|authentication failed)/i,
      'PERMISSION_DENIED',
      'check the user and the password',
    ],
  ]
}

export function toMongoError(cause: unknown, collectionName: string): BackendError {
  const code = getServerErrorCode(cause)
  const name = (cause as Error | undefined)?.name
  // Strip the command from the message, because it contains the queue and its owner tokens.
  const message = getErrorMessage(cause).replace(/ to execute command \{.*/s, '')
  return toBackendError('mongodb', cause, {
    rules: [...ERROR_RULES, ...createPermissionRules(collectionName)],
    code: `${name} ${code ?? ''}`,
    message,
    // Without a rule, only a server's reply counts as permanent.
    isServerReply: code !== undefined && !hasTransientLabel(cause),
  })
}
