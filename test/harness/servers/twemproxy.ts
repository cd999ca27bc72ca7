/** twemproxy (Debian's `nutcracker`) in front of two Redis shards. */

import { once } from 'node:events'
import { globSync, writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { DatabaseServer } from './database.ts'
import { freePort } from './free-port.ts'
import { type RedisOptions, RedisServer } from './redis.ts'

export interface Twemproxy {
  readonly url: string
  readonly port: number
  readonly shards: readonly RedisServer[]
  end(): Promise<void>
}

const PROGRAM = {
  packageName: 'nutcracker',
  program: globSync('/usr/{,local/}{s,}bin/nutcracker').at(0),
}

/** Returns whether twemproxy is not installed, and prints a warning if so. */
export function isTwemproxyMissing(): boolean {
  return DatabaseServer.isMissing({ ...PROGRAM, args: () => [], ready: /^/ })
}

/**
 * Starts the shards and the proxy. The proxy hashes keys by their `{tag}`, as Redis Cluster does.
 */
export async function startTwemproxy(options: RedisOptions = {}): Promise<Twemproxy> {
  const shards = [await RedisServer.startWith(options), await RedisServer.startWith(options)]
  const statsPort = await freePort()
  const proxy = await DatabaseServer.start({
    ...PROGRAM,
    args(directory, port) {
      const config = [
        'locks:',
        `  listen: 127.0.0.1:${port}`,
        '  redis: true',
        '  hash: murmur',
        '  hash_tag: "{}"',
        '  distribution: ketama',
        '  servers:',
        ...shards.map((shard, index) => `   - 127.0.0.1:${shard.port}:1 shard${index}`),
      ]
      const file = join(directory, 'nutcracker.yml')
      writeFileSync(file, `${config.join('\n')}\n`)
      // An empty log file name selects stderr.
      return [
        '--conf-file',
        file,
        '--output',
        '',
        '--stats-addr',
        '127.0.0.1',
        '--stats-port',
        String(statsPort),
      ]
    },
    // It prints this line before it listens.
    ready: /rabbit run/,
    afterStart: waitForPort,
  })
  return {
    url: `redis://127.0.0.1:${proxy.port}`,
    port: proxy.port,
    shards,
    async end() {
      await Promise.all([proxy, ...shards].map((server) => server.end()))
    },
  }
}

async function waitForPort(port: number, attempts = 500): Promise<void> {
  const socket = connect(port, '127.0.0.1')
  try {
    await once(socket, 'connect')
  } catch (error) {
    if (attempts === 1) throw error
    await sleep(20)
    await waitForPort(port, attempts - 1)
  } finally {
    socket.destroy()
  }
}
