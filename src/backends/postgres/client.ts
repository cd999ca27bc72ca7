/** Structural types of the supported PostgreSQL drivers, and of the backend's own connection. */

import type { LookupTracker } from '../../backend-kit/connection/lookup-tracker.ts'
import type { Address } from '../../backend-kit/url/parse-url.ts'
import type { PgSettings } from './url.ts'

/** The options for one connection attempt to one server, named as in `pg`. */
export interface ConnectionOptions extends Omit<PgSettings, 'password'>, Address {
  readonly password: string | (() => string)
  readonly ssl: object | false
}

/** A `pg` pool. holdfast uses its options to open a separate connection. */
export interface PgPool {
  readonly options: object
  readonly totalCount: number
}

/** A postgres.js instance. holdfast uses its options to open a separate connection. */
export interface PostgresJs {
  readonly options: {
    readonly host: readonly string[]
    readonly port: readonly number[]
    /** The path of a Unix socket. */
    readonly path?: unknown
    readonly database: unknown
    readonly user: unknown
    readonly pass: unknown
    readonly ssl: unknown
    readonly sslnegotiation?: unknown
    readonly channel_binding?: unknown
    readonly require_auth?: unknown
    readonly connection?: unknown
    readonly socket?: unknown
  }
  readonly unsafe: unknown
}

/** A PGlite database, which runs in this process. */
export interface Pglite {
  query(sql: string, values?: unknown[]): Promise<{ readonly rows: readonly unknown[] }>
  readonly exec: unknown
  readonly ready?: boolean
  isInTransaction?(): boolean
  listen(channel: string, listener: (payload: string) => void): Promise<unknown>
  unlisten(channel: string, listener: (payload: string) => void): Promise<unknown>
}

/**
 * A PostgreSQL client that `connect` accepts: a `Pool` of pg, an instance of postgres.js, or a
 * PGlite database. Except with PGlite, holdfast copies its options and opens its own connection.
 */
export type PostgresLike = PgPool | PostgresJs | Pglite

export type ResultRow = Readonly<Record<string, unknown>>

export interface Connection {
  /** The server, for diagnostics. Usually `host:port`. */
  readonly server: string
  /** The backend process ID from the startup handshake. A pooler reports a fake one. */
  readonly pid?: number | undefined
  query(sql: string, values?: readonly unknown[]): Promise<readonly ResultRow[]>
  /** Whether the application has a transaction open in this session, as is possible on PGlite. */
  isInSharedTransaction?(): boolean
  listen(channel: string): Promise<unknown>
}

export interface ConnectionEvents {
  /** Tracks the DNS lookups of the set-up. */
  readonly lookups: LookupTracker
  onNotification(channel: string, payload: string): void
  /** Called when the connection ends unexpectedly. */
  onLost(error: Error): void
}
