/** Starts the servers and the worker processes of a benchmark. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createConnection } from 'mysql2/promise'
import { DatabaseServer, MARIADB, MONGODB, SYNCED_POSTGRES } from '../../test/helpers/database.ts'
import { Etcd } from '../../test/helpers/etcd.ts'
import { startMariadb } from '../../test/helpers/mariadb.ts'
import { RedisServer } from '../../test/helpers/redis.ts'
import type { Group } from './groups.ts'
import { Worker } from './processes.ts'

interface Server {
  readonly port: number
  end(): Promise<void>
}

/** One contestant's processes. The first runs the uncontended jobs, or holds while others wait. */
export type Workers = readonly Worker[]

/** The temporary directory of this run, which is removed at exit. */
export const home = mkdtempSync(join(tmpdir(), 'holdfast-bench-'))
process.on('exit', () => rmSync(home, { recursive: true, force: true }))

/** The connection limit. Session-scoped locks need one connection per holder and waiter. */
const CONNECTIONS = 500

const SERVERS: Readonly<Record<Group, () => Promise<readonly Server[]>>> = {
  memory: async () => [],
  file: async () => [],
  redis: async () => [await RedisServer.start()],
  etcd: async () => {
    // etcd's defaults. Shorter timeouts cause constant leader elections on a busy machine.
    const etcd = await Etcd.start(3, {
      words: ['--heartbeat-interval=100', '--election-timeout=1000'],
    })
    return etcd.members.map(({ port }, place) => ({
      port,
      end: async () => (place === 0 ? etcd.end() : undefined),
    }))
  },
  postgres: async () => {
    const args: typeof SYNCED_POSTGRES.args = (...place) => [
      ...SYNCED_POSTGRES.args(...place),
      `--max_connections=${CONNECTIONS}`,
    ]
    return [await DatabaseServer.start({ ...SYNCED_POSTGRES, args })]
  },
  mysql: async () => {
    const { server, url } = await startMariadb()
    const connection = await createConnection(url)
    // Undo the test helper's setting, which flushes every dirty page immediately.
    await connection.query(
      `SET GLOBAL max_connections = ${CONNECTIONS}, GLOBAL innodb_max_dirty_pages_pct = DEFAULT`,
    )
    await connection.end()
    return [server]
  },
  mongodb: async () => [await DatabaseServer.start(MONGODB)],
}
const KINDS: Partial<Record<Group, typeof MARIADB>> = {
  postgres: SYNCED_POSTGRES,
  mysql: MARIADB,
  mongodb: MONGODB,
}

/** Starts a group's servers in a new directory, calls `use`, and then removes everything. */
export async function withServers<T>(
  group: Group,
  use: (start: (name: string, count: number) => Promise<Workers>) => Promise<T>,
): Promise<T> {
  const directory = mkdtempSync(join(home, 'run-'))
  const servers = await SERVERS[group]()
  const place = JSON.stringify({ directory, ports: servers.map(({ port }) => port) })
  const all: Worker[] = []
  try {
    return await use(async (name, count) => {
      for (let started = 0; started < count; started += 1)
        all.push(await Worker.start(group, name, place))
      return all.slice(-count)
    })
  } finally {
    await Promise.all(all.map((worker) => worker.end()))
    for (const server of servers) await server.end()
    rmSync(directory, { recursive: true, force: true })
  }
}

export function isInstalled(group: Group): boolean {
  return !KINDS[group] || !DatabaseServer.missing(KINDS[group])
}
