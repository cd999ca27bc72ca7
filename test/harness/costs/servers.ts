/** The servers whose costs the budgets and the benchmark of features count. */

import { Redis } from 'ioredis'
import { Client } from 'pg'
import { EtcdBackend } from '../../../src/backends/etcd/backend.ts'
import { EtcdClient } from '../../../src/backends/etcd/grpc/client.ts'
import { PostgresBackend } from '../../../src/backends/postgres/backend.ts'
import { connectToFirstWritableServer } from '../../../src/backends/postgres/connection.ts'
import { parsePostgresUrl } from '../../../src/backends/postgres/url.ts'
import { RedisBackend } from '../../../src/backends/redis/backend.ts'
import { createClientForLocation } from '../../../src/backends/redis/topology/connection-factory.ts'
import { parseRedisUrl } from '../../../src/backends/redis/url.ts'
import { createBackendForUrl } from '../../../src/connect/connect.ts'
import type { Backend } from '../../../src/contract.ts'
import type { Runtime } from '../../../src/runtime/runtime.ts'
import { queryMysql, queryPostgres } from '../servers/admin.ts'
import { DatabaseServer, MARIADB, POSTGRES, withArgs } from '../servers/database.ts'
import { Etcd, LONG_TIMEOUT } from '../servers/etcd.ts'
import { startMariadb } from '../servers/mariadb.ts'
import {
  countDuring,
  countRedisRequests,
  createEtcdMeter,
  createMariadbMeter,
  createPostgresMeter,
  createRedisMeter,
  type Meter,
  METERED_POSTGRES,
} from '../servers/meters.ts'
import { RedisServer } from '../servers/redis.ts'

export const METERED_SERVERS = {
  redis: { start: startRedis, isMissing: false },
  etcd: { start: startEtcd, isMissing: false },
  postgres: { start: startPostgres, isMissing: DatabaseServer.isMissing(POSTGRES) },
  mysql: { start: startMysql, isMissing: DatabaseServer.isMissing(MARIADB) },
} as const

export type ServerKind = keyof typeof METERED_SERVERS

export const SERVER_KINDS = Object.keys(METERED_SERVERS) as readonly ServerKind[]

export interface MeteredServer {
  readonly url: string
  readonly meter: Meter
  /** Counts the commands, gRPC messages or statements that clients send during `work`. */
  countRequests(work: () => Promise<unknown>): Promise<number>
  /** @param track - Is given the calls that may outlast the backend's commands. */
  createBackend(runtime: Runtime, track: <T>(call: Promise<T>) => Promise<T>): Backend
  /** Stores what released locks leave behind. Only PostgreSQL keeps that for long. */
  addUnusedNames?(count: number): Promise<unknown>
  /** Opens a snapshot, which keeps old row versions alive until it ends. Only on PostgreSQL. */
  beginLongTransaction?(): Promise<{ end(): Promise<void> }>
  /** Deletes all locks, and all other data. */
  clear(): Promise<unknown>
  end(): Promise<void>
}

async function startRedis(): Promise<MeteredServer> {
  const server = await (await RedisServer.start()).outgrowStart()
  const meter = createRedisMeter(server.url)
  const admin = new Redis(server.url)
  return {
    url: server.url,
    meter,
    countRequests: (work) => countRedisRequests(server.port, work),
    createBackend: (runtime) =>
      new RedisBackend(createClientForLocation(parseRedisUrl(server.url)), {}, { runtime }),
    clear: () => admin.flushall(),
    async end() {
      admin.disconnect()
      await meter.end()
      await server.end()
    },
  }
}

async function startEtcd(): Promise<MeteredServer> {
  const server = await Etcd.start()
  const { endpoints } = server
  const meter = createEtcdMeter(endpoints[0]!)
  return {
    url: `etcd://127.0.0.1:${server.members[0]!.port}`,
    meter,
    countRequests: async (work) => (await countDuring(meter, work)).messages,
    createBackend(runtime, track) {
      const client = new EtcdClient({ endpoints }, { runtime })
      const call = client.callStreaming.bind(client)
      client.callStreaming = (method, requests) => track(call(method, requests))
      return new EtcdBackend(client)
    },
    clear: () => server.etcdctl(['del', '--prefix', '']),
    end: () => server.end(),
  }
}

async function startPostgres(): Promise<MeteredServer> {
  // Autovacuum would change the pages and the query plans at a time of its own choice.
  const server = await DatabaseServer.start(withArgs(METERED_POSTGRES, '--autovacuum=off'))
  const url = `postgres://test@127.0.0.1:${server.port}/postgres`
  const location = parsePostgresUrl(url)
  const meter = await createPostgresMeter(url)
  return {
    url,
    meter,
    countRequests: async (work) => (await countDuring(meter, work)).statements,
    createBackend: (runtime) =>
      new PostgresBackend(
        (events, closing) =>
          connectToFirstWritableServer(location, events, closing, LONG_TIMEOUT.requestTimeoutMs),
        runtime,
      ),
    addUnusedNames: (count) =>
      queryPostgres(
        server.port,
        `INSERT INTO holdfast.names (name, last_fencing_token)
          SELECT 'lock:unused:' || (1000000 + id), extract(epoch FROM now()) * 1e6
          FROM generate_series(1, ${count}) AS id`,
      ),
    async beginLongTransaction() {
      const client = new Client(url)
      await client.connect()
      await client.query('BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1')
      return client
    },
    // A full table of statistics evicts entries, which would lower the totals during a count.
    clear: () =>
      queryPostgres(
        server.port,
        `DROP SCHEMA IF EXISTS holdfast CASCADE; DROP TABLE IF EXISTS stock;
          SELECT pg_stat_statements_reset()`,
      ),
    async end() {
      await meter.end()
      await server.end()
    },
  }
}

async function startMysql(): Promise<MeteredServer> {
  const { server, url } = await startMariadb()
  const meter = await createMariadbMeter(url)
  return {
    url,
    meter,
    countRequests: async (work) => (await countDuring(meter, work)).statements,
    createBackend: () => createBackendForUrl(url),
    clear: () => queryMysql(server.port, 'DROP DATABASE shop', 'CREATE DATABASE shop'),
    async end() {
      await meter.end()
      await server.end()
    },
  }
}
