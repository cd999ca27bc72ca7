/** The checks of a server whose provider restricts scripts or `INFO`. */

import { randomUUID } from 'node:crypto'
import { Redis } from 'ioredis'
import * as nodeRedis from 'redis'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { RedisBackend } from '../../../src/backends/redis/backend.ts'
import { createClientForLocation } from '../../../src/backends/redis/topology/connection-factory.ts'
import { parseRedisUrl } from '../../../src/backends/redis/url.ts'
import { createSharedRequest } from '../../../src/command.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { type Restrictions, startManagedProxy } from '../../harness/proxies/managed-proxy.ts'
import { sendCommand, startSingleNodeCluster } from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

const DRIVERS = { ioredis: { ioredis: Redis }, 'node-redis': { redis: nodeRedis } }
const NO_INFO_IN_SCRIPTS = {
  infoInScriptError: 'ERR This Redis command is not allowed from script',
}
const REFUSAL = {
  code: 'INVALID_CONFIG',
  message: expect.stringContaining('maxmemory-policy is volatile-lru') as string,
}

async function start(restrictions: Restrictions & { readonly isCluster?: boolean }) {
  const proxy = closeAfterTest(await startManagedProxy(() => server.port, restrictions))
  const announce = ['--cluster-announce-port', String(proxy.port)]
  const server: RedisServer = restrictions.isCluster
    ? closeAfterTest(await startSingleNodeCluster({}, ...announce)).server
    : closeAfterTest(await RedisServer.start())
  const setPolicy = async (policy: string): Promise<void> => {
    await sendCommand(server.port, 'CONFIG', 'SET', 'maxmemory', '1gb')
    await sendCommand(server.port, 'CONFIG', 'SET', 'maxmemory-policy', policy)
  }
  const url = restrictions.isCluster ? proxy.url.replace(':', '+cluster:') : proxy.url
  return { proxy, server, url, setPolicy }
}

/** Opens a backend without a client around it, so that nothing is retried. */
function open(url: string, driver: keyof typeof DRIVERS = 'ioredis') {
  const location = parseRedisUrl(url)
  const factory = createClientForLocation(location, async () => DRIVERS[driver])
  let skippedMs = 0
  const runtime = { ...realRuntime, monotonicMs: () => realRuntime.monotonicMs() + skippedMs }
  const backend = closeAfterTest(new RedisBackend(factory, location, { runtime }))
  let newServerCount = 0
  backend.subscribe((event) => {
    if (event.type === 'new-server' && !event.pendingEvidence) newServerCount += 1
  })
  /** Sends an `acquire` with a check, and returns how many servers were reported before the grant. */
  const acquire = async (): Promise<number> => {
    skippedMs += 1000
    const name = `lock:${randomUUID()}`
    const request = createSharedRequest({ name, ownerToken: randomUUID() }, 60_000)
    await backend.execute([{ op: 'acquire', request }])[0]
    return newServerCount
  }
  return { backend, acquire }
}

describe.for(['ioredis', 'node-redis'] as const)('with %s', (driver) => {
  describe.for([
    ['scripts may not call INFO', NO_INFO_IN_SCRIPTS],
    ['scripts may not call INFO in a cluster', { ...NO_INFO_IN_SCRIPTS, isCluster: true }],
    ['scripts must have a key', { needsKey: true, isCluster: true }],
    ['scripts have both restrictions', { ...NO_INFO_IN_SCRIPTS, needsKey: true, isCluster: true }],
  ] as const)('if %s', ([, restrictions]) => {
    test('an evicting server is refused, until its policy is corrected', async () => {
      const { url, setPolicy } = await start(restrictions)
      const { backend, acquire } = open(url, driver)
      await setPolicy('volatile-lru')
      await expect(acquire()).rejects.toMatchObject(REFUSAL)
      await setPolicy('noeviction')
      await acquire()
      const checks = (await backend.diagnose()).map(({ severity, check }) => `${severity} ${check}`)
      expect(checks.filter((each) => /eviction|restarts/.test(each))).toEqual(['ok eviction'])
      await setPolicy('volatile-lru')
      await expect(acquire()).rejects.toMatchObject(REFUSAL)
    })

    test('a restart is reported before its first grant, also to a new client', async () => {
      const { url, server } = await start(restrictions)
      const { acquire } = open(url, driver)
      expect([await acquire(), await acquire()]).toEqual([0, 0])
      await server.kill()
      await server.start()
      // Waits out the outage.
      expect(await vi.waitFor(acquire, { timeout: 30_000 })).toBe(1)
      expect([await acquire(), await open(url, driver).acquire()]).toEqual([1, 1])
    })
  })

  test('a proxy that closes the connection on INFO fails no lock, and is asked once', async () => {
    const { url, proxy } = await start({ ...NO_INFO_IN_SCRIPTS, onInfo: 'close' })
    const { acquire } = open(url, driver)
    for (let count = 0; count < 3; count += 1) await acquire()
    const withInfo = proxy.commands.filter((names) => names.includes('INFO'))
    expect(withInfo).toHaveLength(1)
    expect(withInfo[0]).not.toContain('EVAL')
  })

  test('an ordinary server gets no command INFO, and no spare connection', async () => {
    const { url, proxy } = await start({})
    const { acquire } = open(url, driver)
    for (let count = 0; count < 3; count += 1) await acquire()
    expect(proxy.commands).toHaveLength(1)
    expect(proxy.commands[0]).not.toContain('INFO')
  })
})

test.for([
  'ERR Unknown Redis command called from Lua script',
  "ERR command 'info' is not available in scripts",
  "NOPERM this user has no permissions to run the 'info' command",
])("the refusal works with an application's client, and after the reply %s", async (error) => {
  const { url, setPolicy } = await start({ infoInScriptError: error })
  await setPolicy('volatile-lru')
  const locks = closeAfterTest(connect(nodeRedis.createClient({ url })))
  await expect(locks.acquire('a', { wait: '1m' })).rejects.toMatchObject(REFUSAL)
})

test('a check costs one script and one INFO, and only the first needs a spare connection', async () => {
  const { url, proxy, server } = await start(NO_INFO_IN_SCRIPTS)
  await server.outgrowStart()
  const { acquire } = open(url)
  await acquire()
  const [commands = []] = proxy.commands
  const { length } = commands
  await acquire()
  expect(commands.slice(length).toSorted()).toEqual(['EVAL', 'EVALSHA', 'INFO'])
  await sendCommand(server.port, 'CLIENT', 'KILL', 'TYPE', 'normal')
  await vi.waitFor(acquire, { timeout: 30_000 })
  expect(proxy.commands).toHaveLength(3)
})

test('a connection that was lost at INFO hides the policy only for a minute', async () => {
  const restrictions: { -readonly [Key in keyof Restrictions]: Restrictions[Key] } = {
    ...NO_INFO_IN_SCRIPTS,
    onInfo: 'close',
  }
  const { url, setPolicy } = await start(restrictions)
  await setPolicy('volatile-lru')
  const { acquire } = open(url)
  await acquire()
  delete restrictions.onInfo
  const { monotonicMs } = realRuntime
  const clock = vi
    .spyOn(realRuntime, 'monotonicMs')
    .mockImplementation(() => monotonicMs() + 60_000)
  onTestFinished(() => clock.mockRestore())
  await expect(acquire()).rejects.toMatchObject(REFUSAL)
})

test('a server at its limit of connections is refused too', async () => {
  const { url, server, setPolicy } = await start(NO_INFO_IN_SCRIPTS)
  await setPolicy('volatile-lru')
  const admin = closeAfterTest(new Redis(server.port))
  await expect.poll(() => admin.info('clients')).toMatch(/^connected_clients:1\s/m)
  await admin.config('SET', 'maxclients', '2')
  await expect(open(url).acquire()).rejects.toMatchObject(REFUSAL)
})

test.for(['omit-memory', 'refuse', 'close'] as const)(
  'if the policy is unreadable (%s), locks work, and doctor says only that',
  async (onInfo) => {
    const { url, setPolicy } = await start({ ...NO_INFO_IN_SCRIPTS, onInfo })
    await setPolicy('volatile-lru')
    const { backend, acquire } = open(url)
    await acquire()
    const findings = await backend.diagnose()
    expect(findings.filter(({ message }) => /evict/.test(message))).toMatchObject([
      {
        severity: 'warning',
        message: expect.stringMatching(/could not be (?:read|checked)/) as string,
      },
    ])
    expect(JSON.stringify(findings)).not.toMatch(/"error"|CONFIG SET maxmemory|grant this user/)
  },
)

test('doctor reports the refusal of a server whose policy only a script can read', async () => {
  const { url, setPolicy } = await start({ onInfo: 'omit-memory' })
  await setPolicy('volatile-lru')
  const findings = await open(url).backend.diagnose()
  expect(findings.filter(({ message }) => /evict/.test(message))).toMatchObject([
    { severity: 'error', message: REFUSAL.message },
  ])
})
