/** The faults of a database: PostgreSQL, MariaDB and MongoDB. */
import type { Line } from '../torture/workers.ts'
import type { Fault } from '../torture/nemesis.ts'
import { inside } from '../torture/nemesis.ts'
import { lineTo } from '../torture/lines.ts'
import type { Arena, Place } from '../torture/trial.ts'
import { WORKLOADS } from '../torture/workloads.ts'
import { FakeClock } from '../../harness/clocks/fake-clock.ts'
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

class DatabasePlace implements Place {
  readonly server: DatabaseServer
  readonly url: string
  /** Controls the server's clock, if this machine supports that. */
  readonly #fakeClock: FakeClock | undefined

  constructor({ server, url }: Started, fakeClock: FakeClock | undefined) {
    this.server = server
    this.url = url
    this.#fakeClock = fakeClock
  }

  leap(ms: number): void {
    this.#fakeClock!.jump(ms)
  }

  lay(): Promise<Line> {
    return lineTo(this.url)
  }

  async recovers(): Promise<void> {
    this.server.thaw()
  }

  async end(): Promise<void> {
    await this.server.end()
    this.#fakeClock?.end()
  }
}

const faults: readonly Fault<DatabasePlace>[] = [
  SERVER_FROZEN,
  ...SERVER_CLOCK,
  {
    name: 'restarted',
    about: 'the server is killed while a lock is held, and restarts with its data',
    strike: async (scene) => {
      await inside(scene, async () => {
        scene.workers.note('restart')
        await scene.place.server.crash()
      })
    },
  },
]

/**
 * Excludes `clock-back` for MongoDB, which acknowledges no majority writes until its clock has
 * caught up.
 */
const isFair = (kind: string, { name }: Fault<DatabasePlace>): boolean =>
  kind !== 'mongodb' || name !== 'clock-back'

const KINDS = { postgres: POSTGRES, mysql: MARIADB, mongodb: MONGODB } as const
type Kind = typeof POSTGRES

interface Started {
  readonly server: DatabaseServer
  readonly url: string
}

/** Returns whether `name` is a database that is not installed, and prints a warning if so. */
export function isMissing(name: string): boolean {
  return name in KINDS && DatabaseServer.isMissing(KINDS[name as keyof typeof KINDS])
}

function arenaOf(
  name: keyof typeof KINDS,
  start: (kind: Kind) => Promise<Started>,
): Arena<DatabasePlace> {
  return {
    name,
    // A lease must last several writes, and on a busy machine MongoDB needs up to a second for one.
    ttlMs: name === 'mongodb' ? 2000 : 1000,
    workloads: WORKLOADS,
    has: new Set(['wire']),
    faults: [...SLOW_CLOCKS, ...faults.filter((fault) => isFair(name, fault))],
    open: async () => {
      const kind = KINDS[name]
      if (kind.program === undefined) throw new Error(`${kind.packageName} is not installed`)
      const fakeClock = FakeClock.create()
      return new DatabasePlace(
        await start(fakeClock ? withFakeClock(kind, fakeClock) : kind),
        fakeClock,
      )
    },
  }
}

const at = (url: (port: number) => string) => async (kind: Kind) => {
  const server = await DatabaseServer.start(kind)
  return { server, url: url(server.port) }
}

export const postgres = arenaOf(
  'postgres',
  at((port) => `postgres://test@127.0.0.1:${port}/postgres`),
)

export const mysql = arenaOf('mysql', startMariadb)

export const mongodb = arenaOf(
  'mongodb',
  at((port) => `mongodb://127.0.0.1:${port}/shop?directConnection=true`),
)
