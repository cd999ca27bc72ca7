/** The faults of a database: PostgreSQL, MariaDB and MongoDB. */
import type { Endpoint } from '../fault-injection/worker-pool.ts'
import type { Fault } from '../fault-injection/nemesis.ts'
import { whileHolding } from '../fault-injection/nemesis.ts'
import { createProxiedEndpoint } from '../fault-injection/proxied-endpoint.ts'
import type { Environment, Deployment } from '../fault-injection/run-test.ts'
import { WORKLOADS } from '../fault-injection/workloads.ts'
import { FakeClock } from '../../harness/clocks/fake-clock.ts'
import type { ServerSpec } from '../../harness/servers/database.ts'
import {
  DatabaseServer,
  MARIADB,
  MONGODB,
  POSTGRES,
  withFakeClock,
} from '../../harness/servers/database.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'
import { SERVER_CLOCK } from './server-clock.ts'
import { SERVER_FROZEN } from './server-frozen.ts'
import { SLOW_CLOCKS } from './slow-clocks.ts'

class DatabaseDeployment implements Deployment {
  readonly server: DatabaseServer
  readonly url: string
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

  createEndpoint(): Promise<Endpoint> {
    return createProxiedEndpoint(this.url)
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
): Environment<DatabaseDeployment> {
  return {
    name,
    // A lease must last several writes, and on a busy machine MongoDB needs up to a second for one.
    ttlMs: name === 'mongodb' ? 2000 : 1000,
    workloads: WORKLOADS,
    prerequisites: new Set(['proxy']),
    faults: [...SLOW_CLOCKS, ...faults.filter((fault) => isSupported(name, fault))],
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
)

export const mysql = createEnvironment('mysql', startMariadb)

export const mongodb = createEnvironment(
  'mongodb',
  at((port) => `mongodb://127.0.0.1:${port}/shop?directConnection=true`),
)
