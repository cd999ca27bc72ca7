/**
 * Loads the client of a server, which is a package of the user's project: holdfast brings none, and loads only the one that it needs.
 *
 * Each import is directly inside a `try`. That tells webpack, Turbopack, Rspack and esbuild that the package may be missing. They would
 * refuse the same import in front of a `.catch()`, and a program with Redis could not be built without the client of MongoDB.
 */
import type { Redis } from 'ioredis'
import type * as mongodb from 'mongodb'
import type * as mysql2 from 'mysql2/promise'
import type pg from 'pg'
import type postgres from 'postgres'
import type * as redis from 'redis'
import { BackendError } from '../../errors.ts'
import { codeOf, messageOf } from '../../util/error-info.ts'

type OneOf<A, B> =
  | (A & { readonly [Name in keyof B]?: never })
  | (B & { readonly [Name in keyof A]?: never })
export type RedisClient = OneOf<
  { readonly ioredis: typeof Redis },
  { readonly redis: typeof redis }
>
export type PostgresClient = OneOf<
  { readonly pg: typeof pg },
  { readonly postgres: typeof postgres }
>

export async function redisClient(): Promise<RedisClient> {
  const errors: unknown[] = []
  try {
    return { ioredis: defaultOf<unknown>(await import('ioredis')) as typeof Redis }
  } catch (error) {
    errors.push(error)
  }
  try {
    return { redis: await import('redis') }
  } catch (error) {
    errors.push(error)
  }
  throw notLoaded('redis', ['ioredis', 'redis'], errors)
}

export async function nodeRedisClient(): Promise<typeof redis> {
  try {
    return await import('redis')
  } catch (error) {
    throw notLoaded('redis', ['redis'], [error])
  }
}

export async function postgresClient(): Promise<PostgresClient> {
  const errors: unknown[] = []
  try {
    return { pg: defaultOf(await import('pg')) }
  } catch (error) {
    errors.push(error)
  }
  try {
    return { postgres: defaultOf(await import('postgres')) }
  } catch (error) {
    errors.push(error)
  }
  throw notLoaded('postgres', ['pg', 'postgres'], errors)
}

export async function mysqlClient(): Promise<typeof mysql2> {
  try {
    return await import('mysql2/promise')
  } catch (error) {
    throw notLoaded('mysql', ['mysql2'], [error])
  }
}

export async function mongoClient(): Promise<typeof mongodb> {
  try {
    return await import('mongodb')
  } catch (error) {
    throw notLoaded('mongodb', ['mongodb'], [error])
  }
}

/** `require` returns the package itself if it is not an ES module. */
function defaultOf<T>(loaded: { readonly default: T }): T {
  return loaded.default ?? (loaded as T)
}

/** @param errors one for each package */
function notLoaded(
  kind: string,
  packages: readonly string[],
  errors: readonly unknown[],
): BackendError {
  const broken = packages.findIndex((name, index) => !isMissing(name, errors[index]))
  if (broken !== -1) {
    const text = `${kind}: the package ${packages[broken]} does not load: ${messageOf(errors[broken])}`
    return new BackendError('INVALID_CONFIG', text, { cause: errors[broken] })
  }
  const [first] = packages
  // With Plug'n'Play, Yarn does not look at what npm has installed.
  const command = process.versions['pnp']
    ? `yarn add ${first}`
    : `npm install ${first}, or npm install -g ${first} if holdfast was installed with -g`
  const text =
    `${kind}: the package ${packages.join(' or ')} is missing. Install it beside holdfast: ${command}. ` +
    `Or pass your client itself: connect(client). Then build again, if you use a bundler`
  return new BackendError('INVALID_CONFIG', text, { cause: errors[0] })
}

/** Whether the package itself was not found, and not one that it needs. Yarn has its own text. */
function isMissing(name: string, error: unknown): boolean {
  const isNotFound = /^(?:ERR_)?MODULE_NOT_FOUND$/.test(codeOf(error) ?? '')
  return (
    isNotFound &&
    new RegExp(`^(?:Cannot find (?:module|package) '|.*tried to access )${name}\\b`).test(
      messageOf(error),
    )
  )
}
