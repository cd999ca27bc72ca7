/**
 * What this backend needs from a driver. `ioredis.ts` and `node-redis.ts` implement it.
 *
 * The user's client is only a template: the backend opens its own connections with the same
 * options. Lock commands therefore never queue behind the application's commands, and the client is
 * not modified. A lost connection does not reconnect: its requests reject, and the connection
 * manager opens a new one.
 */

import { createHash } from 'node:crypto'
import type { LookupTracker } from '../../../backend-kit/connection/lookup-tracker.ts'
import type { Address } from '../../../backend-kit/url/parse-url.ts'
import type { BackendError } from '../../../errors/errors.ts'

/** A Lua script and its SHA-1 for EVALSHA. Without `sha`, it is always sent with EVAL. */
export interface Script {
  readonly source: string
  readonly sha?: string
  /**
   * Whether a check of the server may be added to it. That makes it another script, which later ones
   * overtake if the server has not cached it.
   */
  readonly mayCarryCheck?: boolean
}

export function createScript(source: string): Script {
  return { source, sha: createHash('sha1').update(source).digest('hex') }
}

/**
 * Runs a script, and passes on the driver's reply or error unchanged. Calls `onSent` after each
 * transmission, including the EVAL that follows a NOSCRIPT error.
 */
export type RunScript = (
  script: Script,
  keys: readonly string[],
  args: readonly string[],
  onSent?: () => void,
) => Promise<unknown>

export interface ConnectionEvents {
  /** Tracks the DNS lookups of the set-up. */
  readonly lookups: LookupTracker
  message(payload: string): void
  lost(error: BackendError): void
  /** Reports why the set-up has not finished yet. The set-up continues. */
  slow?(error: BackendError): void
  /**
   * Reports that the connection to one node of a cluster has ended. The others stay in use.
   *
   * @param address - Identifies the node, if the driver tells which one it is.
   */
  nodeLost?(address?: string): void
}

/** An open connection. Replies are numbers, strings, or arrays of them. */
export interface Connection {
  readonly run: RunScript
  /**
   * Calls `send`, and writes all of its requests with one system call. Absent if the driver
   * pipelines by itself.
   */
  readonly pipeline?: (send: () => void) => void
  /** Returns the address of the cluster node that serves a slot, if it is known. */
  readonly getSlotOwner?: (slot: number) => string | undefined
  /** Runs a script on one node of a cluster, and follows no redirect. Only a `key` can cause one. */
  readonly runOnNode?: (
    address: string,
    script: Script,
    args: readonly string[],
    key?: string,
  ) => Promise<unknown>
  /** Sends a keyless command to one node of a cluster. */
  readonly sendToNode?: (address: string, command: string) => Promise<unknown>
  /**
   * Returns the output of the command `INFO`, or `undefined` if the server or its proxy refuses it.
   * Unlike `sendToPrimaries`, it does not risk this connection. See `info-command.ts`.
   *
   * @param address - The node of a cluster.
   */
  readonly sendInfo?: (address: string | undefined) => Promise<string | undefined>
  /**
   * Asks other nodes of a cluster who serves `key`, and updates the slot map. Never rejects.
   * Absent if the driver does that by itself after a CLUSTERDOWN reply.
   */
  readonly lookUpSlot?: (key: string) => Promise<unknown>
  /**
   * Returns the last CLUSTERDOWN reply, after which the driver has resent a command by itself.
   * Absent if the driver rejects the command instead.
   */
  readonly getRetriedError?: () => Error | undefined
  /** Explains why the oldest script in flight on a cluster has no result, if there is one. */
  readonly describeSilence?: () => string | undefined
  /** Returns the address of each primary, for messages. */
  readonly getAddresses?: () => readonly string[]
  /** Sends a keyless command to every primary, and returns one reply for each. */
  sendToPrimaries(...command: string[]): Promise<unknown[]>
  /** Yields the matching keys, one SCAN page at a time. A key may appear more than once. */
  scan(pattern: string): AsyncIterable<readonly string[]>
  subscribe(channel: string): Promise<unknown>
}

export interface RedisConnectionFactory {
  /** Whether this is a Redis Cluster, where locks may be stored on different nodes. */
  readonly isCluster: boolean
  /** @param closing - Closes the connection when it aborts, even while it is still opening. */
  open(events: ConnectionEvents, closing: AbortSignal): Promise<Connection>
}

/** How to reach the sentinels, and the primary that they name. */
export interface SentinelOptions {
  /** The name under which the sentinels monitor the primary. */
  readonly name: string
  readonly sentinels: readonly Address[]
  /** Whether the client logs in to the sentinels. */
  readonly hasSentinelPassword?: boolean
  /** Creates a client for one sentinel. */
  createSentinelClient(address: Address): RedisConnectionFactory
  /** Translates an address that the sentinels report into the one to connect to. */
  mapAddress?(address: Address): Address
  /** Creates a client for the primary, from its translated address. */
  createPrimaryClient(address: Address): RedisConnectionFactory
}

/** The settings of an application's client that decide where its locks are. */
export interface ClientSettings {
  /** The URLs from which the client was made. Only their parameters are used. */
  readonly urls: readonly string[]
  readonly database: number
  /** The driver's own option `keyPrefix`. */
  readonly clientKeyPrefix: string | undefined
  /** Set for a client in Sentinel mode, which only contributes its options. */
  readonly sentinel?: SentinelOptions | undefined
  /** Returns an error while the client is known to be on another database. */
  readonly checkDatabase?: () => BackendError | undefined
  /**
   * Rejects with that error once the client has connected, because an application may call
   * `select()` in its `ready` listener. After one success, it checks no more.
   */
  readonly checkInitialDatabase?: () => Promise<void>
}

/** Opens connections with the options of a driver's client. */
export interface ClientAdapter extends RedisConnectionFactory {
  /** @throws BackendError `INVALID_CONFIG` if it is unclear where the client's locks belong. */
  readSettings(): ClientSettings
}
