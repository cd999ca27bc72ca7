/** Counts the commands that a client sends to Redis while nothing changes. */

import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Locks } from 'holdfast'
import { Redis } from 'ioredis'
import { RedisServer } from '../../test/harness/servers/redis.ts'
import { formatRow } from '../lib/page.ts'

/** Starts what the client does. `rival` is another client, whose commands are not counted. */
type Begin = (locks: Locks, rival: Locks) => unknown

/** Lets the client connect, and load its script. */
const WARM_UP_MS = 3000

const STATES: Readonly<Record<string, Begin>> = {
  'holds no lock, and waits for none': (locks) => locks.run('a', () => {}),
  'has started a job, which is not due': (locks) =>
    locks.job('a', { cron: '@yearly' }, () => {}).start(),
  'stands by in an election': async (locks, rival) => {
    await lead(rival)
    void lead(locks)
  },
  'leads an election': lead,
  'holds a lock': (locks) => locks.acquire('a', { maxHold: Infinity }),
  'waits for a lock': async (locks, rival) => {
    await rival.acquire('a', { maxHold: Infinity })
    // Closing the client rejects the call.
    locks.acquire('a', { wait: '1h' }).catch(() => {})
  },
}

/** Returns a table. Each state has its own server, so that all are measured at the same time. */
export async function measureIdle(windowMs: number): Promise<string> {
  const rows = Object.entries(STATES).map(async ([state, begin]) => {
    const perSecond = (await countCommands(begin, windowMs)) / (windowMs / 1000)
    return formatRow([state, perSecond.toLocaleString('en', { maximumSignificantDigits: 2 })])
  })
  const head = ['| the client | requests per second |', '|---|---:|']
  return [...head, ...(await Promise.all(rows))].join('\n')
}

async function countCommands(begin: Begin, windowMs: number): Promise<number> {
  const { connect } = await import('holdfast')
  const server = await RedisServer.start()
  const admin = new Redis(server.url)
  await admin.acl('SETUSER', 'rival', 'on', 'nopass', '~*', '&*', '+@all')
  const locks = connect(server.url)
  const rival = connect(server.url.replace('//', '//rival:any@'))
  await begin(locks, rival)
  await sleep(WARM_UP_MS)

  const sources: string[] = []
  const monitor = await admin.monitor()
  monitor.on('monitor', (_time: string, _args: string[], source: string) => sources.push(source))
  await sleep(windowMs)
  monitor.disconnect()

  const clients = String(await admin.client('LIST'))
  const rivalAddresses = clients.matchAll(/ addr=(\S+) .* user=rival\b/g).map((match) => match[1])
  const ignored = new Set(['lua', ...rivalAddresses])
  await locks.close()
  await rival.close()
  admin.disconnect()
  await server.end()
  return sources.filter((source) => !ignored.has(source)).length
}

/** Resolves when the client leads. It then leads until it closes. */
function lead(locks: Locks): Promise<void> {
  return new Promise((resolve) => {
    locks.election('a').campaign({
      async onStartedLeading({ signal }) {
        resolve()
        await once(signal, 'abort')
      },
    })
  })
}
