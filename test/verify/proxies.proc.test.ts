/**
 * The checkers of `npm run verify`, with every worker connected through a proxy. Four processes run
 * all workloads while holders are paused for longer than their leases.
 */
import { resolve } from 'node:path'
import { test } from 'vitest'
import { FAULTS } from '../../verify/torture/nemesis.ts'
import type { Arena } from '../../verify/torture/trial.ts'
import { trial } from '../../verify/torture/trial.ts'
import { WORKLOADS } from '../../verify/torture/workloads.ts'
import { DatabaseServer, POSTGRES, pgbouncer } from '../../harness/servers/database.ts'
import { SEED, RUN_MULTIPLIER } from '../helpers/settings.ts'
import { Etcd, startGrpcProxy } from '../../harness/servers/etcd.ts'
import { startSingleNodeCluster } from '../../harness/servers/redis-groups.ts'
import { isTwemproxyMissing, startTwemproxy } from '../../harness/servers/twemproxy.ts'
import { expectHeld } from './expect-held.ts'

interface Endpoint {
  readonly url: string
  end(): Promise<void>
}

async function startEtcdBehindProxy(): Promise<Endpoint> {
  const etcd = await Etcd.start()
  const proxy = await startGrpcProxy(etcd)
  return { url: proxy.url, end: () => proxy.end().then(() => etcd.end()) }
}

async function startPostgresBehindPgBouncer(): Promise<Endpoint> {
  const server = await DatabaseServer.start(POSTGRES)
  const proxy = await DatabaseServer.start(pgbouncer(server.port))
  return {
    url: `postgres://test@127.0.0.1:${proxy.port}/postgres`,
    end: () => proxy.end().then(() => server.end()),
  }
}

async function startClusterOfOne(): Promise<Endpoint> {
  const { server } = await startSingleNodeCluster()
  return server
}

function createArena(name: string, start: () => Promise<Endpoint>): Arena {
  return {
    name,
    ttlMs: 2000,
    workloads: WORKLOADS,
    has: new Set(),
    faults: [],
    async open() {
      const endpoint = await start()
      const { url } = endpoint
      return {
        url,
        lay: async () => ({ url }),
        recovers: async () => {},
        end: () => endpoint.end(),
      }
    },
  }
}

test.for([
  { name: 'etcd grpc-proxy', start: startEtcdBehindProxy, isMissing: false },
  { name: 'twemproxy', start: startTwemproxy, isMissing: isTwemproxyMissing() },
  {
    name: 'PgBouncer',
    start: startPostgresBehindPgBouncer,
    isMissing: DatabaseServer.isMissing(POSTGRES) || DatabaseServer.isMissing(pgbouncer(0)),
  },
  { name: 'a one-node Redis Cluster', start: startClusterOfOne, isMissing: false },
])('no two clients hold a lock through $name', async ({ name, start, isMissing }, { skip }) => {
  skip(isMissing)
  const fault = FAULTS.find((each) => each.name === 'holder-frozen')!
  const program = [process.execPath, resolve('verify/dist/worker.js')]
  await expectHeld((keep) =>
    trial(createArena(name, start), fault, {
      seed: SEED,
      strikes: 2 * RUN_MULTIPLIER,
      maxStrikes: 10 * RUN_MULTIPLIER,
      seconds: 0,
      program,
      keep,
    }),
  )
})
