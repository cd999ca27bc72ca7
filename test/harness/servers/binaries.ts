/**
 * The Redis and etcd programs that tests start. tools/servers.mjs selects them, and
 * `REDIS_SERVER=/path/to/redis-server` and `ETCD=/path/to/etcd` override its choice.
 */

import { existsSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { findServer } from '../../../tools/servers.mjs'

export { versionOf } from '../../../tools/servers.mjs'

export const REDIS_SERVER: string = findServer('REDIS_SERVER')
export const REDIS_CLI: string = findClient(REDIS_SERVER, 'redis-cli')
export const ETCD: string = findServer('ETCD')
export const ETCDCTL: string = findClient(ETCD, 'etcdctl')

/**
 * Prefers the client in the server's directory, which has the same version, to the one on `PATH`.
 */
function findClient(server: string, name: string): string {
  const sibling = join(dirname(server), name)
  return existsSync(sibling) ? sibling : name
}
