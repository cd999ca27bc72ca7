/** Finds the schemas that the application's URL or client names, without loading the backend. */

import type { ApplicationNamespace } from '../../backend-kit/application-namespace.ts'
import { describeValue } from '../../util/describe-value.ts'
import type { PostgresLike } from './client.ts'
import type { PgInternals } from './connection.ts'
import type { PostgresJsInternals } from './postgres-js.ts'
import { findSchemaName } from './url.ts'

type UrlParameters = ReadonlyMap<string, string>

/** Returns a URL with the parameters of the application's client. */
export function getClientUrl(client: PostgresLike): string {
  const { options } = client as Partial<PgInternals & PostgresJsInternals>
  const { connectionString, connection } = { ...options }
  return connectionString ?? `postgres://?${String(new URLSearchParams(connection))}`
}

/** Returns the application's schema or `search_path`, unless it starts with `public`. */
export function findApplicationSchema(
  target: string | PostgresLike,
): ApplicationNamespace | undefined {
  const url = typeof target === 'string' ? target : getClientUrl(target)
  const parameters = new Map(new URLSearchParams(url.replace(/^[^?]*/, '')))
  const description = describeSchema(parameters) ?? describeSearchPath(parameters, target)
  if (description === undefined) return undefined
  return { description, hasLockNamespace: findSchemaName(url) !== undefined }
}

/** Prisma quotes its `schema`, so the case matters. */
function describeSchema(parameters: UrlParameters): string | undefined {
  const schema = parameters.get('schema')
  if (!schema || /^public(?:,|$)/.test(schema)) return undefined
  return `the schema ${describeValue(schema)}`
}

/** Describes the path that takes effect. Each source overrides the later ones. */
function describeSearchPath(
  parameters: UrlParameters,
  target: string | PostgresLike,
): string | undefined {
  // postgres.js sends unknown parameters to the server, which applies them after `options`.
  const directPath = parameters.get('search_path')
  if (directPath !== undefined) return describePath(directPath)
  const isPool = typeof target !== 'string' && 'totalCount' in target
  const poolOptions = isPool ? (target as Partial<PgInternals>).options?.options : undefined
  const options = parameters.get('options') || poolOptions
  if (options) return describePath(findSearchPath(options))
  // postgres.js and PGlite do not read this variable.
  if (typeof target !== 'string' && !isPool) return undefined
  const description = describePath(findSearchPath(process.env['PGOPTIONS'] ?? ''))
  return description && `${description} of PGOPTIONS`
}

function describePath(path = ''): string | undefined {
  const [first = ''] = path.split(',').map((name) => name.trim())
  // The server folds a name to lowercase, unless it is quoted. An empty path names no schema.
  const name = /^"(.*)"$/s.exec(first)?.[1] ?? first.toLowerCase()
  const isEmpty = /^[\s"']*$/.test(path)
  return name === 'public' || isEmpty ? undefined : `the search_path ${describeValue(path)}`
}

/**
 * Returns the last `search_path` in startup options, which are written `-c search_path=a`,
 * `-csearch_path=a` or `--search-path=a`. A backslash escapes a space.
 */
function findSearchPath(options: string): string | undefined {
  const words = options.match(/(?:\\.|\S)+/gs) ?? []
  return words
    .map((word) => word.replaceAll(/\\(.)/gs, '$1'))
    .map((word) => /^(?:-c|--)?search[-_]path=(.*)/is.exec(word)?.[1])
    .findLast((path) => path !== undefined)
}
