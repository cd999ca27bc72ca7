/** What `connect` knows about a backend before it loads the backend's code. */

import type { Backend } from '../contract.ts'
import { ArgumentTypeError } from '../errors/errors.ts'
import type { Log } from '../log/log.ts'

/** The supported servers. `test/backends/all/connection-setup.proc.test.ts` covers each of them. */
export type ServerKind = 'redis' | 'etcd' | 'mysql' | 'mongodb' | 'postgres'

/** The backends that have an entry point, such as `holdfast/redis`. */
export type BackendKind = ServerKind | 'file'

/**
 * The URL schemes of each backend. Every entry point has the whole table, so that its error for
 * another backend's URL can name the right import.
 */
export const SCHEMES_BY_KIND: Readonly<Record<BackendKind, readonly string[]>> = {
  file: ['file'],
  redis: [
    'redis',
    'rediss',
    'valkey',
    'valkeys',
    'redis+unix',
    'redis+sentinel',
    'rediss+sentinel',
    'redis+cluster',
    'rediss+cluster',
  ],
  etcd: ['etcd', 'etcds'],
  mysql: ['mysql', 'mariadb'],
  mongodb: ['mongodb', 'mongodb+srv'],
  postgres: ['postgres', 'postgresql'],
}

/** The settings of a client that concern its backend. */
export interface BackendSettings {
  readonly requestTimeoutMs: number
  /** The option `replicas`, not yet validated. */
  readonly replicas: number | undefined
  /** The option `plainKeys`, not yet validated. */
  readonly plainKeys?: string | undefined
  readonly allowEviction?: boolean | undefined
  readonly prefix?: string | undefined
  readonly log: Log
}

/** Creates one kind of backend. A server's backend and driver are loaded on first use. */
export interface BackendDefinition {
  /** A {@link BackendKind}, or else the URL scheme of a custom store. */
  readonly kind: string
  /** The module that exports `connect`, for error messages. Defaults to `holdfast/KIND`. */
  readonly importName?: string
  /** The drivers whose clients `fromClient` accepts, for error messages. */
  readonly drivers: readonly string[]
  /**
   * Creates the backend for a URL, or throws if the URL is invalid. Parses it at once, because a
   * relative file path in the URL must be resolved before the current directory changes.
   */
  fromUrl(url: string, settings: BackendSettings): Backend
  /**
   * Creates the backend for the application's driver client, which the backend validates later.
   * Returns `undefined` if `client` does not look like a client of `drivers`.
   */
  fromClient?(client: object, settings: BackendSettings): Backend | undefined
}

export function poolRequiredError(description: string): ArgumentTypeError {
  return new ArgumentTypeError(
    `connect got a single ${description}, which may have an open transaction; pass a pool`,
  )
}
