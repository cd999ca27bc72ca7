/** Reads the options of an application's client that concern keys, without loading an adapter. */

import type { ClientSettings } from './connection.ts'

interface PrefixOption {
  /** node-redis also takes a buffer. */
  readonly keyPrefix?: string | Buffer
}

/** The members of the clients of both drivers. See `IoRedisInternals` and `NodeRedisInternals`. */
interface DriverClient {
  readonly options?: Options
  readonly _options?: Options
  readonly startupNodes?: readonly unknown[]
}

interface Options extends PrefixOption {
  /** Only in node-redis. */
  readonly url?: string | URL
  /** Only in a cluster client of node-redis. */
  readonly rootNodes?: readonly Options[]
  /** The options for each node of a cluster client of node-redis. */
  readonly defaults?: Options
  /** The options for each node of a cluster client of ioredis. */
  readonly redisOptions?: PrefixOption
}

type KeyOptions = Pick<ClientSettings, 'urls' | 'clientKeyPrefix'>

export function readKeyOptions(client: object): KeyOptions {
  return 'defineCommand' in client ? readIoRedis(client as DriverClient) : readNodeRedis(client)
}

function readIoRedis({ options = {}, startupNodes = [] }: DriverClient): KeyOptions {
  // A client for one server keeps no URL, but copies its parameters into the options.
  const parameters = Object.entries(options).filter(([, value]) => typeof value === 'string')
  return {
    urls: [
      ...startupNodes.filter((node) => typeof node === 'string'),
      `?${new URLSearchParams(parameters).toString()}`,
    ],
    clientKeyPrefix: (options.keyPrefix || options.redisOptions?.keyPrefix)?.toString(),
  }
}

function readNodeRedis({ _options, options = _options }: DriverClient): KeyOptions {
  const { url, rootNodes = [], keyPrefix } = { ...options?.defaults, ...options }
  return {
    urls: [url, ...rootNodes.map((node) => node.url)].map(String),
    clientKeyPrefix: keyPrefix?.toString(),
  }
}
