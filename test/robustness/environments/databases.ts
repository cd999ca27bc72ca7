/** The faults of a database: PostgreSQL, MariaDB and MongoDB. */

import { createConnection, type RowDataPacket } from 'mysql2/promise'
import { FakeClock } from '../../harness/clocks/fake-clock.ts'
import { type ProxyGroup, TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { queryMysql, queryPostgres } from '../../harness/servers/admin.ts'
import {
  DatabaseServer,
  MARIADB,
  MONGODB,
  POSTGRES,
  type ServerSpec,
  withArgs,
  withFakeClock,
} from '../../harness/servers/database.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'
import { startPostgresStandby } from '../../harness/servers/replication.ts'
import { wasLost } from '../fault-injection/fault-effects.ts'
import { loseServer } from '../fault-injection/lose-server.ts'
import { type Fault, whileHolding } from '../fault-injection/nemesis.ts'
import { createProxiedEndpoint } from '../fault-injection/proxied-endpoint.ts'
import type { Environment, Deployment } from '../fault-injection/run-test.ts'
import type { Endpoint } from '../fault-injection/worker-pool.ts'
import { WORKLOADS } from '../fault-injection/workloads.ts'
import { SERVER_CLOCK } from './server-clock.ts'
import { SERVER_FROZEN } from './server-frozen.ts'
import { SLOW_CLOCKS } from './slow-clocks.ts'

class DatabaseDeployment implements Deployment {
  server: DatabaseServer
  url: string
  readonly #proxies: ProxyGroup[] = []
  /** Controls the server's clock, if this machine supports that. */
  readonly #fakeClock: FakeClock | undefined

  constructor({ server, url }: Started, fakeClock: FakeClock | undefined) {
    this.server = server
    this.url = url
    this.#fakeClock = fakeClock
  }

  jumpClock(ms: number): void {
    this.#fakeClock!.jump(ms)
  }

  async createEndpoint(): Promise<Endpoint> {
    const endpoint = await createProxiedEndpoint(this.url)
    this.#proxies.push(endpoint.proxy)
    return endpoint
  }

  /** Sends all clients to another server, and ends the old one. */
  async switchTo(server: DatabaseServer): Promise<void> {
    const old = this.server
    this.server = server
    this.url = this.url.replace(`:${old.port}/`, `:${server.port}/`)
    for (const proxy of this.#proxies) proxy.redirect([server.port])
    await old.end()
  }

  async recover(): Promise<void> {
    this.server.thaw()
  }

  async end(): Promise<void> {
    await this.server.end()
    this.#fakeClock?.end()
  }
}

const faults: readonly Fault<DatabaseDeployment>[] = [
  SERVER_FROZEN,
  ...SERVER_CLOCK,
  {
    name: 'restarted',
    description: 'the server is killed while a lock is held, and restarts with its data',
    inject: async (context) => {
      await whileHolding(context, async () => {
        context.pool.recordFault('restart')
        await context.deployment.server.crash()
      })
    },
  },
]

/** A replica that receives no further writes. */
interface StaleReplica {
  readonly server: DatabaseServer
  readonly promote?: () => Promise<unknown>
  readonly isPrimary: () => Promise<boolean>
}

async function startStalePostgres(primary: DatabaseServer): Promise<StaleReplica> {
  const link = await TcpProxy.start(primary.port)
  const server = await startPostgresStandby(link.port).finally(() => void link.end())
  return {
    server,
    promote: () => queryPostgres(server.port, 'SELECT pg_promote()'),
    isPrimary: async () =>
      (await queryPostgres(server.port, 'SELECT WHERE NOT pg_is_in_recovery()')).length > 0,
  }
}

/** To a client, a replica is a copy of the table on a server with another ID. */
async function startStaleMysql(primary: DatabaseServer): Promise<StaleReplica> {
  const { server } = await startMariadb(withArgs(MARIADB, `--server-id=${primary.port}`))
  const source = await createConnection(`mysql://root@127.0.0.1:${primary.port}?dateStrings=true`)
  const [rows] = await source
    .query<RowDataPacket[]>('SELECT * FROM shop.holdfast')
    .finally(() => source.destroy())
  const table = await queryMysql(primary.port, 'SHOW CREATE TABLE shop.holdfast')
  const insert = source.format('INSERT INTO holdfast VALUES ?', [rows.map(Object.values)])
  await queryMysql(server.port, 'USE shop', String(table!['Create Table']), insert)
  return { server, isPrimary: () => queryMysql(server.port, 'SELECT 1').then(() => true) }
}

function createFailover(
  startReplica: (primary: DatabaseServer) => Promise<StaleReplica>,
): Fault<DatabaseDeployment> {
  return {
    name: 'failover',
    description: 'a replica that lacks the latest grants is promoted',
    breaks: 'acknowledged writes have reached the promoted replica',
    inject: async (context) => {
      const { deployment } = context
      const { server, promote, isPrimary } = await startReplica(deployment.server)
      try {
        await loseServer(context, 'failover', {
          kill: () => deployment.server.kill(),
          async replace() {
            await promote?.()
            await deployment.switchTo(server)
          },
          isPrimary,
        })
      } finally {
        if (deployment.server !== server) await server.end()
      }
    },
    hasEffect: wasLost,
  }
}

/**
 * Excludes `clock-back` for MongoDB, which acknowledges no majority writes until its clock has
 * caught up.
 */
const isSupported = (kind: string, { name }: Fault<DatabaseDeployment>): boolean =>
  kind !== 'mongodb' || name !== 'clock-back'

const SPECS = { postgres: POSTGRES, mysql: MARIADB, mongodb: MONGODB } as const

interface Started {
  readonly server: DatabaseServer
  readonly url: string
}

/** Returns whether `name` is a database that is not installed, and prints a warning if so. */
export function isDatabaseMissing(name: string): boolean {
  return name in SPECS && DatabaseServer.isMissing(SPECS[name as keyof typeof SPECS])
}

function createEnvironment(
  name: keyof typeof SPECS,
  start: (spec: ServerSpec) => Promise<Started>,
  ...ownFaults: readonly Fault<DatabaseDeployment>[]
): Environment<DatabaseDeployment> {
  return {
    name,
    // A lease must last several writes, and on a busy machine MongoDB needs up to a second for one.
    ttlMs: name === 'mongodb' ? 2000 : 1000,
    workloads: WORKLOADS,
    prerequisites: new Set(['proxy']),
    faults: [...SLOW_CLOCKS, ...faults.filter((fault) => isSupported(name, fault)), ...ownFaults],
    open: async () => {
      const spec = SPECS[name]
      if (spec.program === undefined) throw new Error(`${spec.packageName} is not installed`)
      const fakeClock = FakeClock.create()
      return new DatabaseDeployment(
        await start(fakeClock ? withFakeClock(spec, fakeClock) : spec),
        fakeClock,
      )
    },
  }
}

const at = (url: (port: number) => string) => async (spec: ServerSpec) => {
  const server = await DatabaseServer.start(spec)
  return { server, url: url(server.port) }
}

export const postgres = createEnvironment(
  'postgres',
  at((port) => `postgres://test@127.0.0.1:${port}/postgres`),
  createFailover(startStalePostgres),
)

export const mysql = createEnvironment('mysql', startMariadb, createFailover(startStaleMysql))

export const mongodb = createEnvironment(
  'mongodb',
  at((port) => `mongodb://127.0.0.1:${port}/shop?directConnection=true`),
)
