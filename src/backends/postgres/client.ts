/** The clients of PostgreSQL that users have, and the options of `pg`. */
import type { Address } from '../shared/parse-url.ts'
import type { PgSettings } from './url.ts'

/** One server, and one way to connect to it. The names are those of the options of `pg`. */
export interface ConnectionOptions extends PgSettings, Address {
  readonly ssl: object | false
  readonly connectionTimeoutMillis: number
}

/** A pool of `pg`. Its options are used for a connection of our own. */
export interface PgPool {
  readonly options: object
  readonly totalCount: number
}

/** An instance of postgres.js. Its options are used for a connection of our own. */
export interface PostgresJs {
  readonly options: {
    readonly host: readonly string[]
    readonly port: readonly number[]
    /** The path of a socket. */
    readonly path?: unknown
    readonly database: unknown
    readonly user: unknown
    readonly pass: unknown
    readonly ssl: unknown
    readonly sslnegotiation?: unknown
    readonly channel_binding?: unknown
    readonly connection?: unknown
    readonly socket?: unknown
  }
  readonly unsafe: unknown
}

/** A PGlite database, which runs in this process. */
export interface Pglite {
  query(text: string, values?: unknown[]): Promise<{ readonly rows: readonly unknown[] }>
  readonly exec: unknown
  listen(channel: string, hear: (payload: string) => void): Promise<unknown>
  unlisten(channel: string): Promise<unknown>
}

export type PostgresLike = PgPool | PostgresJs | Pglite

export type ResultRow = Readonly<Record<string, unknown>>

export interface Connection {
  /** The server process that the greeting named. The greeting of a pooler names a process that does not exist. */
  readonly pid?: number
  query(text: string, values?: readonly unknown[]): Promise<readonly ResultRow[]>
  listen(channel: string): Promise<unknown>
}

export interface Events {
  notified(channel: string, payload: string): void
  /** The connection has ended. */
  lost(error: Error): void
}
