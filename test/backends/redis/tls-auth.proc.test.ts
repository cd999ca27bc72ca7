/** Connections with TLS, through Unix sockets, and through sentinels with a password. */

import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { type AddressInfo, connect as connectTo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pipeline } from 'node:stream'
import { createServer } from 'node:tls'
import { inspect, promisify } from 'node:util'
import { Cluster, Redis } from 'ioredis'
import * as nodeRedis from 'redis'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { RedisBackend } from '../../../src/backends/redis/backend.ts'
import type { RedisLike } from '../../../src/backends/redis/index.ts'
import { createClientForLocation } from '../../../src/backends/redis/topology/connection-factory.ts'
import { parseRedisUrl } from '../../../src/backends/redis/url.ts'
import type { Locks } from '../../../src/index.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { CliSandbox } from '../../harness/helpers/cli.ts'
import { createCertificates } from '../../harness/servers/certificates.ts'
import { freePort } from '../../harness/servers/free-port.ts'
import {
  ClusterGroup,
  SentinelGroup,
  sendCommand,
  startSingleNodeCluster,
} from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

const directory = mkdtempSync(join(tmpdir(), 'holdfast-ways-'))
const file = (name: string): string => join(directory, name)

const { createClient, createCluster } = nodeRedis

let server: RedisServer
let tlsPort: number
beforeAll(async () => {
  await createCertificates(directory)
  ;[server, tlsPort] = await startWithTls('--unixsocket', file('redis.sock'))
})
afterAll(async () => {
  await server?.end()
  rmSync(directory, { recursive: true, force: true })
})

async function startWithTls(
  ...extraArgs: string[]
): Promise<[server: RedisServer, tlsPort: number]> {
  const port = await freePort()
  return [await RedisServer.start(...tlsArgs(port), ...extraArgs), port]
}

/** Returns the server's TLS arguments, for the certificates in `folder`. */
function tlsArgs(port: number, folder = '.'): string[] {
  const tls = [
    '--tls-port',
    String(port),
    '--tls-auth-clients',
    'no',
    '--tls-ca-cert-file',
    file(`${folder}/ca.crt`),
  ]
  return [
    ...tls,
    '--tls-cert-file',
    file(`${folder}/server.crt`),
    '--tls-key-file',
    file(`${folder}/server.key`),
  ]
}

/** Terminates TLS, and records each connection's server name, or `false` if it has none. */
async function startTlsProxy(targetPort: number): Promise<{ port: number; names: Set<unknown> }> {
  const names = new Set<unknown>()
  const [key, cert] = ['server.key', 'server.crt'].map((name) => readFileSync(file(name)))
  const proxy = createServer({ key, cert }, (socket) => {
    names.add(socket.servername)
    pipeline(socket, connectTo(targetPort, '127.0.0.1'), socket, () => {})
  })
  await once(proxy.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => void proxy.close())
  return { port: (proxy.address() as AddressInfo).port, names }
}

/** Expects a release to promote and notify the next waiter. */
async function expectHandover(locks: Locks): Promise<void> {
  const first = await locks.acquire('x')
  const second = locks.acquire('x')
  await expect.poll(async () => (await locks.admin.inspect('x'))?.waiters.length).toBe(1)
  expect(await first.release()).toBe('released')
  expect(await (await second).release()).toBe('released')
}

function connectLocks(target: string | RedisLike): Locks {
  return closeAfterTest(connect(target))
}

/** Runs a program that trusts the test CA, and returns its output. */
async function runProgram(program: string, folder = '.'): Promise<string> {
  const env = { ...process.env, NODE_EXTRA_CA_CERTS: file(`${folder}/ca.crt`) }
  const args = ['--input-type=module', '-e', `import { connect } from 'holdfast'; ${program}`]
  const { stdout } = await promisify(execFile)(process.execPath, args, { timeout: 60_000, env })
  return stdout.trim()
}

/** Locks `url` in a process that trusts the test CA. Returns `done` or the error. */
function lockWithTrustedCa(url: string, folder?: string): Promise<string> {
  const program = `
    const locks = connect('${url}')
    try {
      await locks.admin.diagnose()
      const first = await locks.acquire('z')
      setTimeout(() => void first.release(), 100)
      await (await locks.acquire('z')).release()
      console.log('done')
    } catch (error) {
      console.log(error.code, error.message)
    }
    await locks.close()`
  return runProgram(program, folder)
}

describe('TLS', () => {
  test('a sentinel and its primary, both with TLS', async () => {
    const sentinel = closeAfterTest(await RedisServer.sentinel('main', tlsPort))
    await sentinel.kill()
    const port = await freePort()
    await sentinel.start(...tlsArgs(port), '--tls-replication', 'yes')
    expect(await lockWithTrustedCa(`rediss+sentinel://127.0.0.1:${port}/main`)).toBe('done')
  })

  test('a URL with sslmode=require accepts any certificate', async () => {
    const locks = connectLocks(`rediss://localhost:${tlsPort}?sslmode=require`)
    await expectHandover(locks)
    expect(await locks.admin.diagnose()).toContainEqual(
      expect.objectContaining({ severity: 'warning', check: 'certificate' }),
    )
  })

  describe.each([
    ['ioredis', { ioredis: Redis }],
    ['node-redis', { redis: nodeRedis }],
  ])('with %s, a proxy that routes by SNI receives the host name', (_, driver) => {
    const handOver = (url: string): Promise<void> => {
      const location = parseRedisUrl(`${url}?sslmode=require`)
      const client = createClientForLocation(location, async () => driver)
      return expectHandover(closeAfterTest(connect(new RedisBackend(client))))
    }

    test('of one server', async () => {
      const { port, names } = await startTlsProxy(server.port)
      await handOver(`rediss://localhost:${port}`)
      expect([...names]).toEqual(['localhost'])
    })

    test.for(['localhost', '127.0.0.1'])(
      'of each cluster node, from %s',
      async (host, { skip }) => {
        const { port } = closeAfterTest(await startSingleNodeCluster()).server
        const [seed, node] = [await startTlsProxy(port), await startTlsProxy(port)]
        const set = (...setting: string[]) => sendCommand(port, 'CONFIG', 'SET', ...setting)
        await set('cluster-announce-hostname', 'localhost').catch(() => skip('needs Redis 7'))
        await set('cluster-preferred-endpoint-type', 'hostname')
        await set('cluster-announce-port', String(node.port))
        await handOver(`rediss+cluster://${host}:${seed.port}`)
        expect([...seed.names]).toEqual([host === 'localhost' && host])
        expect([...node.names]).toEqual(['localhost'])
      },
    )

    test('of a sentinel, and of its primary', async ({ skip }) => {
      const { port } = closeAfterTest(await RedisServer.sentinel('other', server.port))
      const [sentinel, primary] = [await startTlsProxy(port), await startTlsProxy(server.port)]
      const send = (...args: string[]) => sendCommand(port, 'SENTINEL', ...args)
      for (const setting of ['resolve-hostnames', 'announce-hostnames'])
        await send('CONFIG', 'SET', setting, 'yes').catch(() => skip('needs Redis 6.2'))
      await send('MONITOR', 'main', 'localhost', String(primary.port), '2')
      await handOver(`rediss+sentinel://localhost:${sentinel.port}/main`)
      expect([...sentinel.names, ...primary.names]).toEqual(['localhost', 'localhost'])
    })
  })

  test("cluster nodes that announce IP addresses are verified against the URL's host name", async () => {
    mkdirSync(file('named'))
    await createCertificates(file('named'), 'DNS:localhost')
    const port = await freePort()
    closeAfterTest(
      await startSingleNodeCluster({}, ...tlsArgs(port, 'named'), '--tls-cluster', 'yes'),
    )
    expect(await lockWithTrustedCa(`rediss+cluster://localhost:${port}`, 'named')).toBe('done')
    expect(await lockWithTrustedCa(`rediss+cluster://127.0.0.1:${port}`, 'named')).toMatch(
      /^INVALID_CONFIG .*certificate/,
    )
    // A user's client keeps its own TLS options, so the error names the one that is missing.
    const ca = readFileSync(file('named/ca.crt'))
    const connectCluster = (tls: object): Locks =>
      connectLocks(
        new Cluster([{ host: 'localhost', port }], { lazyConnect: true, redisOptions: { tls } }),
      )
    await expect(connectCluster({ ca }).acquire('x')).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: expect.stringContaining('servername'),
    })
    await expectHandover(connectCluster({ ca, servername: 'localhost' }))
    const connectNodeRedis = (tls: object): Locks =>
      connectLocks(
        createCluster({
          rootNodes: [{ url: `rediss://localhost:${port}` }],
          defaults: { socket: { tls: true, ca, ...tls } },
        }),
      )
    await expect(connectNodeRedis({}).tryAcquire('x')).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: expect.stringContaining('servername'),
    })
    await expectHandover(connectNodeRedis({ servername: 'localhost' }))
  })

  test.for([
    ['', 'url'],
    [', through node-redis', `(await import('redis')).createClient({ url })`],
  ])('a process that exits releases its locks%s', async ([, target]) => {
    await runProgram(`
      const url = 'rediss://127.0.0.1:${tlsPort}'
      const locks = connect(${target}, { ttl: '5m', wait: '60s' })
      await Promise.all(Array.from({ length: 1000 }, (_, n) => locks.acquire('ended ' + n)))`)
    const locks = connectLocks(`redis://127.0.0.1:${server.port}`)
    await expect.poll(async () => (await Array.fromAsync(locks.admin.list('ended'))).length).toBe(0)
  })

  test('the error for an unknown CA names NODE_EXTRA_CA_CERTS, with which a URL works', async () => {
    const acquiring = connectLocks(`rediss://127.0.0.1:${tlsPort}`).acquire('x')
    await expect(acquiring).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: expect.stringContaining('NODE_EXTRA_CA_CERTS'),
    })
    expect(await lockWithTrustedCa(`rediss://127.0.0.1:${tlsPort}`)).toBe('done')
  })

  test('a certificate for another name is an error that says so', async () => {
    expect(await lockWithTrustedCa(`rediss://localhost:${tlsPort}`)).toMatch(
      /^INVALID_CONFIG redis: the server's certificate is for another host; .*localhost/,
    )
    expect(await lockWithTrustedCa(`rediss://127.0.0.1:${tlsPort}`)).toBe('done')
  })

  test('a certificate for a host name is rejected at the IP address of that host', async () => {
    mkdirSync(file('no-ip'))
    await createCertificates(file('no-ip'), 'DNS:localhost')
    const port = await freePort()
    const named = await RedisServer.start(...tlsArgs(port, 'no-ip'))
    onTestFinished(() => named.end())
    expect(await lockWithTrustedCa(`rediss://127.0.0.1:${port}`, 'no-ip')).toMatch(
      /^INVALID_CONFIG .*127\.0\.0\.1.*use a host name from the certificate/,
    )
  })

  test('a certificate that has expired is an error that says so', async () => {
    mkdirSync(file('old'))
    await createCertificates(file('old'), undefined, 0)
    const port = await freePort()
    const expired = closeAfterTest(await RedisServer.start(...tlsArgs(port, 'old')))
    const text = /^INVALID_CONFIG redis: the server's certificate has expired/
    expect(await lockWithTrustedCa(`rediss://127.0.0.1:${port}`, 'old')).toMatch(text)
    await expired.kill()
    await expired.start(...tlsArgs(port))
    expect(await lockWithTrustedCa(`rediss://127.0.0.1:${port}`)).toBe('done')
  })

  test('a mismatch of TLS versions is not blamed on a client certificate', async () => {
    const [modern, port] = await startWithTls('--tls-protocols', 'TLSv1.3')
    closeAfterTest(modern)
    const tls = { ca: readFileSync(file('ca.crt')), maxVersion: 'TLSv1.2' } as const
    const client = new Redis(port, '127.0.0.1', { tls, lazyConnect: true })
    await expect(connectLocks(client).acquire('x')).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: expect.stringMatching(/^(?!.*client certificate).*alert protocol version/),
    })
  })

  test('a plaintext connection to a TLS port is closed by the server', async () => {
    const acquiring = connectLocks(`redis://127.0.0.1:${tlsPort}`).acquire('x')
    await expect(acquiring).rejects.toMatchObject({ code: 'UNAVAILABLE' })
    await expect(acquiring).rejects.toThrow('whether it needs TLS')
    await expectHandover(connectLocks(`rediss://127.0.0.1:${tlsPort}?sslmode=require`))
  })

  test('a TLS connection to a plaintext port ends with the request timeout', async () => {
    const locks = closeAfterTest(
      connect(`rediss://127.0.0.1:${server.port}`, { requestTimeoutMs: 1000 }),
    )
    await expect(locks.acquire('x')).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  })

  test("a user's client that trusts the CA works", async () => {
    const ca = readFileSync(file('ca.crt'))
    const ioRedis = new Redis(tlsPort, '127.0.0.1', { tls: { ca } })
    const nodeRedisClient = createClient({
      socket: { host: '127.0.0.1', port: tlsPort, tls: true, ca },
    })
    onTestFinished(() => {
      ioRedis.disconnect()
      nodeRedisClient.destroy()
    })
    await nodeRedisClient.connect()
    for (const client of [ioRedis, nodeRedisClient]) await expectHandover(connectLocks(client))
  })
})

test("holdfast's own connection uses the credentials provider of a user's client", async () => {
  const secured = closeAfterTest(await RedisServer.start('--requirepass', 'secret'))
  const credentials = async (): Promise<object> => ({ username: 'default', password: 'secret' })
  const credentialsProvider = { type: 'async-credentials-provider', credentials } as const
  const client = createClient({ socket: { port: secured.port }, credentialsProvider })
  onTestFinished(() => client.destroy())
  await client.connect()
  await expectHandover(connectLocks(client))
})

test('a new connection uses the password that an ioredis client has by then', async () => {
  const secured = closeAfterTest(await RedisServer.start('--requirepass', 'first'))
  const client = closeAfterTest(new Redis(secured.port, { password: 'first' }))
  const locks = connectLocks(client)
  await locks.run('a', () => {})
  await client.config('SET', 'requirepass', 'second')
  client.options.password = 'second'
  await client.call('CLIENT', 'KILL', 'TYPE', 'normal')
  await expectHandover(locks)
})

test.for([
  ['ioredis', 'off'],
  ['node-redis', 'off'],
  ['node-redis', 'on'],
] as const)(
  'a wrong password is an outage once a cluster client has worked (%s, default user %s)',
  async ([driver, defaultUser]) => {
    const { port } = closeAfterTest(await startSingleNodeCluster()).server
    const admin = closeAfterTest(new Redis(port))
    const setUser = (...rules: string[]) => admin.call('ACL', 'SETUSER', ...rules)
    await setUser('app', 'on', '>first', '~*', '&*', '+@all')
    await setUser('default', defaultUser)
    const login = { username: 'app', password: 'first' }
    const root = { host: '127.0.0.1', port }
    const client =
      driver === 'ioredis'
        ? new Cluster([root], { lazyConnect: true, redisOptions: login })
        : createCluster({ rootNodes: [{ socket: root }], defaults: login })
    const locks = connectLocks(client)
    const lease = await locks.acquire('a')
    const waiting = locks.acquire('a', { wait: '1m' })
    await expect.poll(async () => (await locks.admin.inspect('a'))?.waiters.length).toBe(1)

    await setUser('app', 'resetpass', '>second')
    await admin.call('CLIENT', 'KILL', 'USER', 'app')
    await expect(locks.acquire('b', { wait: '2s' })).rejects.toMatchObject({
      code: 'UNAVAILABLE',
      message: expect.stringContaining('check the password'),
    })
    await expect(connectLocks(client).acquire('b')).rejects.toMatchObject({
      code: 'PERMISSION_DENIED',
    })
    await setUser('app', '>first')
    await lease.release()
    await (await waiting).release()

    await setUser('app', 'resetkeys')
    await expect(locks.acquire('c')).rejects.toMatchObject({ code: 'PERMISSION_DENIED' })
  },
)

test('a failed login to one node of an ioredis cluster is an outage', async () => {
  const { addresses } = closeAfterTest(await ClusterGroup.start({ downMs: 60_000 }))
  const setUser = (...rules: string[]) =>
    Promise.all(addresses.map(({ port }) => sendCommand(port, 'ACL', 'SETUSER', 'app', ...rules)))
  await setUser('on', '>first', '~*', '&*', '+@all')
  const redisOptions = { username: 'app', password: 'first' }
  const locks = connectLocks(new Cluster([...addresses], { lazyConnect: true, redisOptions }))
  // Connects to every primary, so that the loss of one does not end the whole connection.
  await locks.admin.diagnose()
  await locks.run('a', () => {})

  await setUser('resetpass', '>second')
  for (const { port } of addresses)
    // Only the key's primary replies without a redirection.
    if (await sendCommand(port, 'TYPE', 'holdfast:{lock:a}').catch(() => false))
      await sendCommand(port, 'CLIENT', 'KILL', 'USER', 'app')
  await expect(locks.acquire('a', { wait: '2s' })).rejects.toMatchObject({
    code: 'UNAVAILABLE',
    message: expect.stringContaining('check the password'),
  })
  await setUser('>first')
  await locks.run('a', { wait: '10s' }, () => {})
})

test('a Unix socket with a database number works', async () => {
  const locks = connectLocks(`redis+unix://${file('redis.sock')}?db=3`)
  await expectHandover(locks)
  const lease = await locks.acquire('here')
  const admin = new Redis(server.port, { db: 3 })
  onTestFinished(() => admin.disconnect())
  expect(await admin.exists('holdfast:{lock:here}')).toBe(1)
  expect(await lease.release()).toBe('released')
  await admin.select(0)
  expect(await admin.exists('holdfast:{lock:here}')).toBe(0)
})

test('the error for a missing Unix socket names it', async () => {
  const acquiring = connectLocks(`redis+unix://${file('none.sock')}`).acquire('x')
  await expect(acquiring).rejects.toMatchObject({
    code: 'UNAVAILABLE',
    message: expect.stringContaining('none.sock'),
  })
})

test('sentinels work with servers that require a password', async () => {
  const group = closeAfterTest(await SentinelGroup.start({ password: 'p@ss' }))
  await expect(connectLocks(group.url).acquire('x')).rejects.toMatchObject({
    code: 'PERMISSION_DENIED',
  })
  await expectHandover(connectLocks(group.url.replace('://', '://:p%40ss@')))
  await expectHandover(connectLocks(`${group.url.replace('://', '://:p%40ss@')}?replicas=2`))
  const { addresses, master } = parseRedisUrl(group.url)
  const client = new Redis({ name: master!, sentinels: [...addresses], password: 'p@ss' })
  client.on('error', () => {})
  onTestFinished(() => client.disconnect())
  const locks = connectLocks(client)
  await expectHandover(locks)
  expect((await locks.admin.diagnose()).find(({ check }) => check === 'version')).toBeDefined()
})

test('a URL has the credentials of the sentinels, and no output shows them', async () => {
  const primary = closeAfterTest(await RedisServer.start('--requirepass', 'equal'))
  const { port } = closeAfterTest(await RedisServer.sentinel('main', primary.port, 'equal'))
  await sendCommand(port, 'ACL', 'SETUSER', 'watcher', 'on', '>sep@rate', '+@all')
  await sendCommand(port, 'ACL', 'SETUSER', 'default', '>equal')
  const url = `redis+sentinel://:equal@127.0.0.1:${port}/main`
  await expect(connectLocks(url).acquire('x')).rejects.toMatchObject({
    code: 'PERMISSION_DENIED',
    message: expect.stringContaining('?sentinelPassword=PASSWORD'),
  })
  const findings = await connectLocks(url).admin.diagnose()
  expect(findings.filter(({ severity }) => severity !== 'ok')).toMatchObject([
    { check: 'permissions' },
  ])
  for (const login of [
    'sentinelPassword=equal',
    'sentinelUsername=watcher&sentinelPassword=sep%40rate',
  ]) {
    await expectHandover(connectLocks(`${url}?${login}`))
    const location = parseRedisUrl(`${url}?${login}`)
    const client = createClientForLocation(location, async () => ({ redis: nodeRedis }))
    await expectHandover(closeAfterTest(connect(new RedisBackend(client))))
  }

  const wrongUrl = `${url}?sentinelPassword=mistyped`
  const error = await connectLocks(wrongUrl)
    .acquire('x')
    .catch((thrown: unknown) => thrown)
  const doctor = await new CliSandbox().start(['doctor', '--json', '--url', wrongUrl]).ended
  expect(error).toMatchObject({ code: 'PERMISSION_DENIED' })
  expect(doctor.stdout).toContain('correct sentinelPassword')
  expect(inspect([error, doctor], { depth: Infinity })).not.toContain('mistyped')
})

test('every kind of URL works through node-redis, without ioredis', async () => {
  const [group, cluster] = await Promise.all([
    SentinelGroup.start({ password: 'p@ss' }),
    startSingleNodeCluster(),
  ])
  const urls = [
    `redis://127.0.0.1:${server.port}/3`,
    `redis+unix://${file('redis.sock')}?db=3`,
    `rediss://localhost:${tlsPort}?sslmode=require`,
    closeAfterTest(group).url.replace('://', '://:p%40ss@'),
    closeAfterTest(cluster).url,
  ]
  for (const url of urls) {
    const client = createClientForLocation(parseRedisUrl(url), async () => ({ redis: nodeRedis }))
    await expectHandover(closeAfterTest(connect(new RedisBackend(client))))
  }
})
