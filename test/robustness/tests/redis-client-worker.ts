/**
 * The program of a worker that gives holdfast a client of its own. Its argument is the name under
 * which the client's package is installed.
 */

import type * as IoRedis from 'ioredis'
import type * as NodeRedis from 'redis'
import { connect } from '../../../src/index.ts'
import { runClient } from '../fault-injection/client.ts'

const [name = ''] = process.argv.splice(2, 1)

async function clientAt(url: string) {
  if (name.startsWith('ioredis')) {
    const { Redis } = (await import(name)) as typeof IoRedis
    const client = new Redis(url)
    return { client, end: () => client.disconnect() }
  }
  const { createClient } = (await import(name)) as typeof NodeRedis
  const client = createClient({ url })
  client.on('error', () => {})
  await client.connect()
  return { client, end: () => client.destroy() }
}

void runClient(async ({ url, options }) => {
  const { client, end } = await clientAt(url)
  client.on('error', () => {})
  const locks = connect(client, options)
  const close = locks.close.bind(locks)
  return Object.assign(locks, { close: () => close().then(end) })
})
