/** Reads what a server says about itself, and the marker of its last restart or promotion. */

import { getErrorMessage } from '../../../errors/error-info.ts'
import {
  type Connection,
  createScript,
  type RunScript,
  type Script,
} from '../drivers/connection.ts'
import { isRefusal } from '../errors.ts'
import { getHashSlot } from '../queue/keys.ts'
import { OOM_BYPASS_LUA } from '../queue/script.ts'

/** A marker must outlast its server, or clients would take an old promotion for a new one. */
const MARKER_TTL_MS = 10 * 365 * 24 * 60 * 60_000
/** Enough for a cluster node with a hundredth of the slots to serve one of the keys. */
const MAX_MARKER_KEYS = 1000

/** The marker's key is not in KEYS, because the first key selects the shard. ARGV: that key. */
const READ_MARKER_LUA = `local marker = redis.pcall('GET', ARGV[1]) or ''
if type(marker) == 'table' then return { info, redis.call('TIME'), '', marker.err } end
return { info, redis.call('TIME'), marker }`

/** Some proxies close the connection on `INFO` itself, but pass on a script. */
const READ_SCRIPT: Script = {
  source: `local info = ''
for _, section in ipairs({ 'server', 'replication', 'memory', 'persistence' }) do
  info = info .. redis.call('INFO', section)
end
${READ_MARKER_LUA}`,
}

/** The scripts that end with `READ_SCRIPT`, by the script that they begin with. */
const carriers = new WeakMap<Script, Script>()

/** Its last argument is the marker's key. A refused read must not fail a script that has written. */
function createCarrier({ source }: Script): Script {
  return createScript(`local markerKey = table.remove(ARGV)
local reply = (function()
${source}
end)()
if type(reply) == 'table' and reply.err then return reply end
local isRead, read = pcall(function(ARGV)
${READ_SCRIPT.source}
end, { markerKey })
return { reply, isRead and read }`)
}

type ReadReply = [info: string, time: [string, string], marker: string, markerError?: string]

const READ_WITHOUT_INFO_SCRIPT: Script = { source: `local info = ''\n${READ_MARKER_LUA}` }

/**
 * Also works at `maxmemory`. The node finds its key itself, because right after a failover, a client
 * may know only some of its slots. ARGV: the start of that key, the marker, and the start of one to keep.
 */
const MARK_SCRIPT: Script = {
  source: `local key
for index = 0, ${MAX_MARKER_KEYS} do
  key = ARGV[1] .. index
  local reply = redis.pcall('GET', key)
  if type(reply) ~= 'table' or not reply.err:find('non local key') then break end
end
local marker = redis.call('GET', key) or ''
if marker:sub(1, #ARGV[3]) == ARGV[3] then return marker end
${OOM_BYPASS_LUA.replace('KEYS[1]', 'key')}
redis.call('PSETEX', key, '${MARKER_TTL_MS}', ARGV[2])
return ARGV[2]`,
}

/** The connections on which `INFO` has worked in the last script that called it. */
const hasInfoInScript = new WeakSet<Connection>()
/** The connections on which only the command `INFO` has worked, as on Redis Cloud. */
const needsInfoCommand = new WeakSet<Connection>()
/** The cluster connections on which a script must have a key, as on ElastiCache Serverless. */
const needsKey = new WeakSet<Connection>()

export interface ServerInfo {
  /** The output of `INFO`. */
  readonly text: string
  /** The server's time in Unix milliseconds. */
  readonly nowMs: number
  /** The value of the marker, or an empty string. */
  readonly marker: string
  /** Why the marker could not be read. */
  readonly markerError: string | undefined
}

function toServerInfo([text, [seconds, micros], marker, markerError]: ReadReply): ServerInfo {
  const nowMs = Number(seconds) * 1000 + Math.floor(Number(micros) / 1000)
  return { text, nowMs, marker, markerError }
}

/** Returns the value of one field of `INFO`. */
export function getField({ text }: ServerInfo, name: string): string | undefined {
  return new RegExp(`^${name}:(\\S*)`, 'm').exec(text)?.[1]
}

export function isReplica(info: ServerInfo): boolean {
  return getField(info, 'role') === 'slave'
}

/** Returns the address of the cluster node that serves a key. Other servers have none. */
export function findNode(connection: Connection, key: string): string | undefined {
  return connection.runOnNode && connection.getSlotOwner?.(getHashSlot(key))
}

/** The server that stores one key: a node of a cluster, a shard behind a proxy, or the only one. */
export class Shard {
  readonly connection: Connection
  readonly key: string
  /** See {@link findNode}. */
  readonly address: string | undefined
  readonly #namespace: string

  /** @param key - Only selects the server, and is not accessed. */
  constructor(connection: Connection, key: string, namespace: string) {
    this.connection = connection
    this.key = key
    this.address = findNode(connection, key)
    this.#namespace = namespace
  }

  /** Returns the shard that stores another key. */
  withKey(key: string): Shard {
    return new Shard(this.connection, key, this.#namespace)
  }

  /** @throws The error of the script, if the server refuses `INFO` both there and as a command. */
  async readInfo(): Promise<ServerInfo> {
    const { connection, address } = this
    if (needsInfoCommand.has(connection)) {
      // Both are sent at once, because a second round trip would queue behind later scripts.
      const [text, rest] = await Promise.all([
        connection.sendInfo?.(address),
        this.#read(READ_WITHOUT_INFO_SCRIPT),
      ])
      if (text !== undefined) return { ...rest, text }
      needsInfoCommand.delete(connection)
    }
    try {
      const info = await this.#read(READ_SCRIPT)
      hasInfoInScript.add(connection)
      return info
    } catch (error) {
      hasInfoInScript.delete(connection)
      const text = isRefusal(error) ? await connection.sendInfo?.(address) : undefined
      if (text === undefined) throw error
      const rest = await this.#read(READ_WITHOUT_INFO_SCRIPT)
      needsInfoCommand.add(connection)
      return { ...rest, text }
    }
  }

  /** A cluster could redirect the script to another node, whose answer would look like a restart. */
  canReadInfoWith({ mayCarryCheck = false }: Script): boolean {
    return mayCarryCheck && !this.connection.runOnNode && hasInfoInScript.has(this.connection)
  }

  /** Runs a script and `readInfo` as one request. */
  readInfoWith(...[script, keys, args, onSent]: Parameters<RunScript>): {
    readonly reply: Promise<unknown>
    readonly info: Promise<ServerInfo>
  } {
    const carrier = carriers.get(script) ?? createCarrier(script)
    carriers.set(script, carrier)
    const replies = this.connection.run(carrier, keys, [...args, this.#findMarkerKey()], onSent)
    const both = replies as Promise<[reply: unknown, read: ReadReply | null]>
    return {
      reply: both.then(([reply]) => reply),
      info: both.then(
        ([, read]) => (read ? toServerInfo(read) : this.readInfo()),
        () => this.readInfo(),
      ),
    }
  }

  /** Stores a marker, unless the current one starts with `prefix`. Returns the one that is stored. */
  async mark(marker: string, prefix: string): Promise<string> {
    return String(await this.#run(MARK_SCRIPT, this.#markerKeyStart, marker, prefix))
  }

  async #read(script: Script): Promise<ServerInfo> {
    const { connection, address } = this
    const read = (): Promise<unknown> => this.#run(script, this.#findMarkerKey())
    const isKeyless = address !== undefined && !needsKey.has(connection)
    const reply = await read().catch((error: unknown) => {
      if (!isKeyless || !isRefusal(error) || !/\bkeys?\b/i.test(getErrorMessage(error))) throw error
      needsKey.add(connection)
      return read()
    })
    return toServerInfo(reply as ReadReply)
  }

  #run(script: Script, ...args: string[]): Promise<unknown> {
    const { connection, address } = this
    if (address === undefined || !connection.runOnNode)
      return connection.run(script, [this.key], args)
    // A cluster could redirect the script, and another node's answer would look like a restart. So
    // would that of another shard behind the same address, to which the key of a lock could lead.
    const key = needsKey.has(connection) ? this.#findMarkerKey() : undefined
    return connection.runOnNode(address, script, args, key)
  }

  get #markerKeyStart(): string {
    return `${this.#namespace}server:`
  }

  /** Each node of a cluster has a marker of its own, under the first of these keys that it serves. */
  #findMarkerKey(): string {
    for (let index = 0; ; index += 1) {
      const key = `${this.#markerKeyStart}${index}`
      if (findNode(this.connection, key) === this.address || index === MAX_MARKER_KEYS) return key
    }
  }
}
