/** The guarantee for a server that is slow, but answers each request. */

import { test } from 'vitest'
import { connect } from '../../../src/index.ts'
import { BACKEND_SERVERS } from '../../harness/helpers/backend-servers.ts'
import { expectToSurviveSlowServer } from '../../harness/helpers/slow-server.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { ReplicaGroup } from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

async function startReplicatedRedis() {
  const group = await ReplicaGroup.start()
  return { url: `${group.primary.url}?replicas=1`, end: () => group.end() }
}

test.concurrent.for([
  ...BACKEND_SERVERS.filter(([kind]) => kind !== 'file'),
  ['redis with replicas', startReplicatedRedis] as const,
])(
  '%s: a call, a try and a held lease survive replies of 2 s',
  async ([kind, start], { onTestFinished }) => {
    const server = await start()
    onTestFinished(async () => void (await server.end()))
    const url = new URL(server.url)
    // Otherwise, the driver would bypass the proxy.
    if (kind === 'mongodb') url.searchParams.set('directConnection', 'true')
    const connectTo = (port: number) => connect(url.href.replace(`:${url.port}`, `:${port}`))
    await Promise.all([
      expectToSurviveSlowServer(Number(url.port), connectTo, 'up'),
      expectToSurviveSlowServer(Number(url.port), connectTo, 'down'),
    ])
  },
)

test.concurrent('a diagnosis of a slow server blames neither its health nor its notifications', async ({
  expect,
  onTestFinished,
}) => {
  const server = await RedisServer.start()
  const proxy = await TcpProxy.start(server.port)
  const locks = connect(`redis://127.0.0.1:${proxy.port}`)
  onTestFinished(async () => {
    await locks.close()
    await Promise.all([proxy.end(), server.end()])
  })
  await locks.run('a', { wait: '1m' }, () => {})
  proxy.delay(700)
  const problems = (await locks.admin.diagnose()).filter(({ severity }) => severity !== 'ok')
  expect(problems.map(({ check }) => check)).toContain('latency')
  expect(problems.filter(({ check }) => /health|messages/.test(check))).toEqual([])
})

test.concurrent('Sentinel: the new set-up does not use a dropped connection to a sentinel', async ({
  expect,
  onTestFinished,
}) => {
  const primary = await RedisServer.start()
  const toPrimary = await TcpProxy.start(primary.port)
  const sentinel = await RedisServer.sentinel('main', toPrimary.port)
  const toSentinel = await TcpProxy.start(sentinel.port)
  const lines: string[] = []
  const logger = { warn() {}, debug: (...args: unknown[]) => lines.push(JSON.stringify(args)) }
  const locks = connect(`redis+sentinel://127.0.0.1:${toSentinel.port}/main`, { logger })
  onTestFinished(async () => {
    await locks.close()
    await Promise.all([toSentinel, sentinel, toPrimary, primary].map((each) => each.end()))
  })
  await locks.run('a', { wait: '1m' }, () => {})
  lines.length = 0
  toPrimary.blackholeOpen()
  toSentinel.blackholeOpen()
  await locks.run('a', { wait: '1m' }, () => {})
  // A set-up that fails is logged as a disconnect.
  expect(lines.join().match(/(?:re|dis)connected/)?.[0]).toBe('reconnected')
})
