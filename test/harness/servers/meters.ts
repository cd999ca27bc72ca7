/**
 * Counts the work of a server, from its own statistics. Unlike a duration, a count does not depend
 * on the machine or its load. A meter counts the work of all clients, except for its own.
 */

import { once } from 'node:events'
import { connect } from 'node:net'
import { text } from 'node:stream/consumers'
import { Redis } from 'ioredis'
import { createConnection, type RowDataPacket } from 'mysql2/promise'
import { Client } from 'pg'
import { POSTGRES, type ServerSpec, withArgs } from './database.ts'

export type Counts<Unit extends string = string> = Record<Unit, number>

export interface Meter<Unit extends string = string> {
  /** Reads the totals since the server has started. */
  read(): Promise<Counts<Unit>>
  end(): Promise<void>
}

/** Returns what the server has done during `work`. */
export async function countDuring<Unit extends string>(
  meter: Meter<Unit>,
  work: () => Promise<unknown>,
): Promise<Counts<Unit>> {
  const before = await meter.read()
  await work()
  const counts = await meter.read()
  for (const unit in counts) counts[unit] -= before[unit]
  return counts
}

/** Counts the calls of scripts, and all commands, including those within scripts. */
export function createRedisMeter(url: string): Meter<'scripts' | 'commands'> {
  const redis = new Redis(url)
  return {
    async read() {
      const stats = await redis.info('commandstats')
      return {
        scripts: sumMatches(stats, /^cmdstat_eval\w*:calls=(\d+)/gm),
        commands: sumMatches(stats, /^cmdstat_(?!info:)\S+?:calls=(\d+)/gm),
      }
    },
    end: async () => redis.disconnect(),
  }
}

/**
 * Counts the commands that clients send during `work`, without those within scripts. Redis has no
 * statistic for that, so this reads the output of `MONITOR` afterwards.
 */
export async function countRedisRequests(
  port: number,
  work: () => Promise<unknown>,
): Promise<number> {
  await using socket = connect(port, '127.0.0.1')
  socket.write('MONITOR\r\n')
  await once(socket, 'readable')
  await work()
  socket.write('QUIT\r\n')
  return (await text(socket)).match(/^\+[\d.]+ \[\d+ (?!lua\])\S+\] "(?!QUIT")/gm)?.length ?? 0
}

/**
 * Counts the gRPC requests to one member, their messages, of which a stream has many, the member's
 * Raft commits, and the kilobytes that it sends.
 */
export function createEtcdMeter(
  endpoint: string,
): Meter<'requests' | 'messages' | 'commits' | 'kB'> {
  return {
    async read() {
      const metrics = await (await fetch(`${endpoint}/metrics`)).text()
      return {
        requests: sumMatches(metrics, /^grpc_server_started_total\S* (\S+)/gm),
        messages: sumMatches(metrics, /^grpc_server_msg_received_total\S* (\S+)/gm),
        commits: sumMatches(metrics, /^etcd_server_proposals_committed_total (\S+)/gm),
        kB: sumMatches(metrics, /^etcd_network_client_grpc_sent_bytes_total (\S+)/gm) / 1000,
      }
    },
    async end() {},
  }
}

/** PostgreSQL with the statistics that `createPostgresMeter` needs. */
export const METERED_POSTGRES: ServerSpec = withArgs(
  POSTGRES,
  '--shared_preload_libraries=pg_stat_statements',
)

/** Counts the statements of clients, and each access to a page of a table or an index. */
export async function createPostgresMeter(url: string): Promise<Meter<'statements' | 'pages'>> {
  const client = new Client(url)
  await client.connect()
  await client.query('CREATE EXTENSION IF NOT EXISTS pg_stat_statements')
  await client.query("SET pg_stat_statements.track = 'none'")
  return {
    async read() {
      const { rows } = await client.query<Counts<'statements' | 'pages'>>(`
        SELECT sum(calls)::float8 AS statements,
          sum(shared_blks_hit + shared_blks_read)::float8 AS pages
        FROM pg_stat_statements(showtext := false)`)
      return rows[0]!
    },
    end: () => client.end(),
  }
}

/** Counts the statements of clients. */
export async function createMariadbMeter(url: string): Promise<Meter<'statements'>> {
  const connection = await createConnection(url)
  let ownCount = 0
  return {
    async read() {
      const [[row]] = await connection.query<RowDataPacket[]>("SHOW GLOBAL STATUS LIKE 'Questions'")
      ownCount += 1
      return { statements: Number(row!['Value']) - ownCount }
    },
    end: () => connection.end(),
  }
}

function sumMatches(stats: string, pattern: RegExp): number {
  return [...stats.matchAll(pattern)].reduce((sum, [, number]) => sum + Number(number), 0)
}
