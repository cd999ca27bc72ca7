/**
 * The checkers of `npm run verify`, with every worker connected through a proxy. Four processes run
 * all workloads while holders are paused for longer than their leases.
 */

import { resolve } from 'node:path'
import { test } from 'vitest'
import { SEED, RUN_MULTIPLIER } from '../../harness/helpers/settings.ts'
import { DatabaseServer, POSTGRES, pgbouncer } from '../../harness/servers/database.ts'
import { Etcd, startGrpcProxy } from '../../harness/servers/etcd.ts'
import { startSingleNodeCluster } from '../../harness/servers/redis-groups.ts'
import { isTwemproxyMissing, startTwemproxy } from '../../harness/servers/twemproxy.ts'
import { FAULTS } from '../fault-injection/nemesis.ts'
import { type Environment, runTest } from '../fault-injection/run-test.ts'
import { WORKLOADS } from '../fault-injection/workloads.ts'
import { expectValid } from './expect-valid.ts'

interface Server {
  readonly url: string
  end(): Promise<void>
}

async function startEtcdBehindProxy(): Promise<Server> {
  const etcd = await Etcd.start()
  const proxy = await startGrpcProxy(etcd)
  return { url: proxy.url, end: () => proxy.end().then(() => etcd.end()) }
}

async function startPostgresBehindPgBouncer(): Promise<Server> {
  const server = await DatabaseServer.start(POSTGRES)
  const proxy = await DatabaseServer.start(pgbouncer(server.port))
  return {
    url: `postgres://test@127.0.0.1:${proxy.port}/postgres`,
    end: () => proxy.end().then(() => server.end()),
  }
}

async function startClusterOfOne(): Promise<Server> {
  const { server } = await startSingleNodeCluster()
  return server
}

function createEnvironment(name: string, start: () => Promise<Server>): Environment {
  return {
    name,
    ttlMs: 2000,
    workloads: WORKLOADS,
    prerequisites: new Set(),
    faults: [],
    async open() {
      const server = await start()
      const { url } = server
      return {
        url,
        createEndpoint: async () => ({ url }),
        recover: async () => {},
        end: () => server.end(),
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
  const program = [process.execPath, resolve('test/robustness/dist/worker.js')]
  await expectValid((saveHistory) =>
    runTest(createEnvironment(name, start), fault, {
      seed: SEED,
      injections: 2 * RUN_MULTIPLIER,
      maxInjections: 10 * RUN_MULTIPLIER,
      seconds: 0,
      program,
      saveHistory,
    }),
  )
})
