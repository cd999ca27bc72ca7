/** Starts the servers of the soak test, and reads what they store, without using holdfast. */

import { resolveKeySpace } from '../../../src/backends/etcd/key-space.ts'
import { Etcd } from '../../harness/servers/etcd.ts'
import { sendCommand } from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { type Readings, RETENTION_MS } from './verdict.ts'

export const BACKEND_NAMES = ['redis', 'etcd'] as const
export type BackendName = (typeof BACKEND_NAMES)[number]

export interface Server {
  readonly port: number
  /** `expiringKeys` counts tombstones and the keys of idle names, and `keys` counts all others. */
  measure(): Promise<Readings>
  stop(): Promise<void>
}

export function startServer(backend: BackendName): Promise<Server> {
  return backend === 'redis' ? startRedis() : startEtcd()
}

/** The keys of a lock that has a holder or a waiter have a TTL of more than a day. */
const COUNT_REDIS_KEYS = `
  local keys, expiring = 0, 0
  for _, key in ipairs(redis.call('KEYS', '*')) do
    local ttl = redis.call('PTTL', key)
    if ttl == -1 or ttl > ${RETENTION_MS + 1000} then keys = keys + 1 else expiring = expiring + 1 end
  end
  return { keys, expiring }`

async function startRedis(): Promise<Server> {
  const redis = await RedisServer.start()
  return {
    port: redis.port,
    async measure() {
      const [keys, expiringKeys] = (await sendCommand(
        redis.port,
        'EVAL',
        COUNT_REDIS_KEYS,
        '0',
      )) as [number, number]
      const channels = (await sendCommand(redis.port, 'PUBSUB', 'CHANNELS')) as string[]
      return { keys, expiringKeys, channels: channels.length }
    },
    stop: () => redis.end(),
  }
}

async function startEtcd(): Promise<Server> {
  // Without compaction, etcd keeps every revision of every key.
  const etcd = await Etcd.start(1, { args: ['--auto-compaction-retention', '1m'] })
  const { port, endpoint } = etcd.members[0]!
  const countWatchers = async (): Promise<number> => {
    const metrics = await (await fetch(`${endpoint}/metrics`)).text()
    return Number(/^etcd_debugging_mvcc_watcher_total (\S+)$/m.exec(metrics)?.[1])
  }
  return {
    port,
    async measure() {
      // One listing, because tombstones could expire between two reads.
      const listing = await etcd.etcdctl(['get', '', '--prefix', '--keys-only'])
      const keys = listing.split('\n').filter((line) => line !== '')
      const expiringKeys = keys.filter((key) =>
        key.startsWith(resolveKeySpace().tombstonePrefix),
      ).length
      const leases = await etcd.etcdctl(['lease', 'list'])
      return {
        keys: keys.length - expiringKeys,
        expiringKeys,
        leases: Number(/^found (\d+) leases/.exec(leases)?.[1]),
        watchers: await countWatchers(),
      }
    },
    stop: () => etcd.end(),
  }
}
