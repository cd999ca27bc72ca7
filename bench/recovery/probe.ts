/** Measures when the server is available, with plain clients that write and reconnect at once. */

import { Agent, request } from 'node:http'
import { Redis } from 'ioredis'
import { MongoClient, MongoServerError } from 'mongodb'
import { createConnection } from 'mysql2/promise'
import { Client } from 'pg'
import { hostNow, sleep } from '../../test/harness/clocks/host-clock.ts'
import { getLongestGap } from './results.ts'
import { MUTEXES, getHashTag } from './workload.ts'

interface Connection {
  /** Resolves with false if the node is healthy but another one takes the writes. */
  write(): Promise<boolean>
  close(): unknown
}

/** Opens a connection to one node. */
export type Connect = () => Promise<Connection>

const INTERVAL_MS = 100
/** A slower write still counts if it succeeds, but a new connection is tried meanwhile. */
const RECONNECT_AFTER_MS = 400
const ABANDON_AFTER_MS = 2000
const NOT_WRITABLE_PRIMARY = 10_107

/** Connection errors also reject the write in flight, or the next one. */
function ignoreError(): void {}

export class AvailabilityProbe {
  readonly #writtenAt: number[] = []
  readonly #reconnectAfterMs: number
  #isEnded = false

  /** @param replyDelayMs - The delay that the event adds to replies, which the probe waits for. */
  constructor(nodes: readonly Connect[], replyDelayMs = 0) {
    // Allow for twice the delay: a needless reconnect would report the whole event as an outage.
    this.#reconnectAfterMs = RECONNECT_AFTER_MS + 2 * replyDelayMs
    for (const connect of nodes) void this.#probe(connect)
  }

  /** Returns the longest time in which no node accepted a write. */
  getLongestOutageMs(from: number, to: number): number {
    return getLongestGap(this.#writtenAt, from, to)
  }

  end(): void {
    this.#isEnded = true
  }

  async #probe(connect: Connect): Promise<void> {
    while (!this.#isEnded) {
      const connection = connect()
      let write: Promise<boolean>
      let isHealthy: boolean | void
      do {
        write = this.#write(connection)
        isHealthy = await Promise.race([write, sleep(this.#reconnectAfterMs)])
        await sleep(INTERVAL_MS)
      } while (isHealthy && !this.#isEnded)
      void Promise.race([write, sleep(ABANDON_AFTER_MS)])
        .then(async () => (await connection).close())
        .catch(ignoreError)
    }
  }

  /** Returns whether the connection can be used again. */
  async #write(connection: Promise<Connection>): Promise<boolean> {
    try {
      if (await (await connection).write()) this.#writtenAt.push(hostNow())
      return true
    } catch {
      // The gap between successful writes is the measurement.
      return false
    }
  }
}

export function probeRedis(port: number): Connect {
  return async () => {
    const client = new Redis(port, '127.0.0.1', { retryStrategy: null, enableReadyCheck: false })
    client.on('error', ignoreError)
    return {
      write: () =>
        client.set(`probe:${getHashTag(MUTEXES.names[0]!)}`, 1).then(
          () => true,
          (error: Error) => (/^(MOVED|ASK) /.test(error.message) ? false : Promise.reject(error)),
        ),
      close: () => client.disconnect(),
    }
  }
}

export function probeEtcd(port: number): Connect {
  return async () => {
    const agent = new Agent({ keepAlive: true })
    return {
      write: () =>
        new Promise((resolve, reject) => {
          request(`http://127.0.0.1:${port}/v3/kv/put`, { method: 'POST', agent })
            .on('response', (reply) => resolve(reply.resume().statusCode === 200))
            .on('error', reject)
            .end(JSON.stringify({ key: btoa('probe') }))
        }),
      close: () => agent.destroy(),
    }
  }
}

export function probePostgres(url: string): Connect {
  return async () => {
    const client = new Client(url).on('error', ignoreError)
    await client.connect()
    return {
      // Only a primary can assign a transaction id.
      write: () => client.query('SELECT txid_current()').then(() => true),
      close: () => client.end(),
    }
  }
}

/** Requires the table `probe`. */
export function probeMysql(url: string): Connect {
  return async () => {
    const client = (await createConnection(url)).on('error', ignoreError)
    return {
      write: () => client.query('INSERT INTO probe VALUES (1)').then(() => true),
      close: () => client.destroy(),
    }
  }
}

export function probeMongodb(port: number): Connect {
  return async () => {
    const client = new MongoClient(`mongodb://127.0.0.1:${port}/shop`, {
      directConnection: true,
      w: 'majority',
      retryWrites: false,
      serverSelectionTimeoutMS: ABANDON_AFTER_MS,
    })
    return {
      async write() {
        try {
          await client.db().collection('probe').insertOne({})
          return true
        } catch (error) {
          if (error instanceof MongoServerError && error.code === NOT_WRITABLE_PRIMARY) return false
          throw error
        }
      },
      close: () => client.close(),
    }
  }
}
