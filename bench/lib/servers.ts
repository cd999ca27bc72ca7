/** Starts the servers and the worker processes of a benchmark. */

import { mkdtempSync, rmSync } from 'node:fs'
import { cpus } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { queryMysql } from '../../test/harness/servers/admin.ts'
import {
  DatabaseServer,
  MARIADB,
  MONGODB,
  SYNCED_POSTGRES,
  withArgs,
} from '../../test/harness/servers/database.ts'
import { ETCD_DEFAULTS, Etcd } from '../../test/harness/servers/etcd.ts'
import { startMariadb } from '../../test/harness/servers/mariadb.ts'
import { RedisServer } from '../../test/harness/servers/redis.ts'
import { findSyncguardVersion } from '../peers/shared/packages.ts'
import type { Location } from '../peers/shared/speed.ts'
import { GO_MUTEX, type Group, REDISSON, SYNCGUARD } from './contestants/groups.ts'
import { buildGoProgram, hasGo } from './go.ts'
import { home } from './home.ts'
import { hasJava, prepareRedisson } from './java.ts'
import { type DelayProxy, getLatency } from './latency.ts'
import { Worker } from './processes.ts'

interface Server {
  readonly port: number
  end(): Promise<void>
}

/** One contestant's processes. */
export type Workers = readonly Worker[]

/** The running servers of one group. */
export interface Testbed {
  /** Where the servers listen, for a benchmark that starts its own processes. */
  readonly location: Location
  /**
   * Starts `count` workers for a contestant.
   *
   * @param latencyUs - The time that a proxy adds to each of their round trips. Requires Go.
   */
  readonly start: (name: string, count: number, latencyUs?: number) => Promise<Workers>
  /**
   * Compacts etcd's history, as a production cluster does. Deleted keys slow down reads of their
   * prefix until then, which would penalise the faster contestant. Does nothing on other servers.
   */
  readonly compact: () => Promise<void>
}

export const MACHINE = `Node ${process.versions.node} on ${cpus().length} cores`

const WORKER = fileURLToPath(new URL('../worker.ts', import.meta.url))

/** The connection limit. Session-scoped locks need one connection per holder and waiter. */
const CONNECTIONS = 1000

const SERVERS: Readonly<Record<Group, () => Promise<readonly Server[]>>> = {
  memory: async () => [],
  file: async () => [],
  redis: async () => [await RedisServer.start()],
  etcd: async () => {
    const etcd = await Etcd.start(3, ETCD_DEFAULTS)
    return etcd.members.map(({ port }, index) => ({
      port,
      end: async () => (index === 0 ? etcd.end() : undefined),
    }))
  },
  postgres: async () => [
    await DatabaseServer.start(withArgs(SYNCED_POSTGRES, `--max_connections=${CONNECTIONS}`)),
  ],
  mysql: async () => {
    const { server } = await startMariadb()
    // Undo the test helper's setting, which flushes every dirty page immediately.
    await queryMysql(
      server.port,
      `SET GLOBAL max_connections = ${CONNECTIONS}, GLOBAL innodb_max_dirty_pages_pct = DEFAULT`,
    )
    return [server]
  },
  mongodb: async () => [await DatabaseServer.start(MONGODB)],
}
const SERVER_SPECS: Partial<Record<Group, typeof MARIADB>> = {
  postgres: SYNCED_POSTGRES,
  mysql: MARIADB,
  mongodb: MONGODB,
}

/** Starts a group's servers in a new directory, calls `use`, and then removes everything. */
export async function withServers<T>(
  group: Group,
  use: (testbed: Testbed) => Promise<T>,
): Promise<T> {
  const directory = mkdtempSync(join(home, 'run-'))
  const servers = await SERVERS[group]()
  const all: Worker[] = []
  const proxies: DelayProxy[] = []
  const startProxies = async (latencyUs: number): Promise<DelayProxy[]> => {
    const latency = await getLatency(latencyUs)
    const started = await Promise.all(servers.map(({ port }) => latency.startProxy(port)))
    proxies.push(...started)
    return started
  }
  try {
    return await use({
      location: { directory, ports: servers.map(({ port }) => port) },
      async start(name, count, latencyUs) {
        const hosts = latencyUs === undefined ? servers : await startProxies(latencyUs)
        const location = { directory, ports: hosts.map(({ port }) => port) }
        for (let started = 0; started < count; started += 1)
          all.push(await spawnWorker(group, name, location))
        return all.slice(-count)
      },
      compact: async () => (group === 'etcd' ? compactEtcd(servers[0]!.port) : undefined),
    })
  } finally {
    await Promise.all(all.map((worker) => worker.end()))
    for (const proxy of proxies) proxy.end()
    for (const server of servers) await server.end()
    rmSync(directory, { recursive: true, force: true })
  }
}

function spawnWorker(group: Group, name: string, location: Location): Promise<Worker> {
  const hosts = location.ports.map((port) => `127.0.0.1:${port}`)
  if (name === GO_MUTEX) return Worker.start(buildGoProgram('etcd-mutex'), hosts)
  if (name === REDISSON) return Worker.start('java', [...prepareRedisson(), ...hosts])
  const args = ['--no-warnings', WORKER, group, name, JSON.stringify(location)]
  return Worker.start(process.execPath, args)
}

async function compactEtcd(port: number): Promise<void> {
  const post = async (method: string, body: object): Promise<unknown> => {
    const url = `http://127.0.0.1:${port}/v3/kv/${method}`
    const response = await fetch(url, { method: 'POST', body: JSON.stringify(body) })
    if (!response.ok) throw new Error(`${url} failed: ${await response.text()}`)
    return response.json()
  }
  const { header } = (await post('range', { key: btoa('any') })) as { header: { revision: string } }
  await post('compaction', { revision: header.revision, physical: true })
}

/** Whether a contestant can run on this machine. */
export function isAvailable(name: string): boolean {
  if (name === SYNCGUARD) return findSyncguardVersion() !== undefined
  if (name === REDISSON) return hasJava()
  return name !== GO_MUTEX || hasGo
}

export function isInstalled(group: Group): boolean {
  return !SERVER_SPECS[group] || !DatabaseServer.isMissing(SERVER_SPECS[group])
}
