/** Follows the advice of the Redis backend's messages. */

import { Redis } from 'ioredis'
import { describe, expect, test } from 'vitest'
import { redisGuard } from '../../../src/fencing/index.ts'
import { FakeClock } from '../../harness/clocks/fake-clock.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { CliProcess } from '../../harness/helpers/cli.ts'
import { startAlibabaProxy } from '../../harness/proxies/alibaba-proxy.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import {
  ReplicaGroup,
  sendCommand,
  startSingleNodeCluster,
} from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { isTwemproxyMissing, startTwemproxy } from '../../harness/servers/twemproxy.ts'
import {
  expectFixed,
  expectLock,
  extract,
  getCommands,
  readError,
  readFinding,
  withLocks,
} from './helpers.ts'

const server = closeAfterFile(await RedisServer.start())

function send(command: string, { port } = server): Promise<unknown> {
  const [name, ...args] = command.split(' ')
  return sendCommand(port, name!, ...args)
}

describe.concurrent('settings', () => {
  test('a full server: a higher maxmemory', async ({ onTestFinished }) => {
    const full = await RedisServer.start('--maxmemory', '1')
    onTestFinished(() => full.end())
    const message = await readError(full.url, 'out of memory')
    await send(`CONFIG SET ${extract(message, /raise (\S+)/)} 1gb`, full)
    await expectLock(full.url)
  })

  test("the script check of Alibaba Cloud's proxy", async ({ onTestFinished }) => {
    const shard = await RedisServer.start()
    onTestFinished(() => shard.end())
    const proxy = await startAlibabaProxy(shard.port)
    onTestFinished(() => proxy.end())
    const message = await readError(proxy.url, 'bad lua script')
    proxy.parameters.set(extract(message, /instance parameter (\w+) to 0/), '0')
    await expectLock(proxy.url)
  })

  test("the script check of Alibaba Cloud's proxy, for the guard", async ({ onTestFinished }) => {
    const shard = await RedisServer.start()
    onTestFinished(() => shard.end())
    const proxy = await startAlibabaProxy(shard.port)
    onTestFinished(() => proxy.end())
    const client = new Redis(proxy.url)
    onTestFinished(() => client.disconnect())
    const write = (): Promise<unknown> =>
      withLocks('memory:', (locks) =>
        locks.run('account', (lease) => redisGuard(client).set(lease, 'account', 70)),
      )
    const message = String(await write().catch(String))
    proxy.parameters.set(extract(message, /instance parameter (\w+) to 0/), '0')
    expect(await write()).toBe('OK')
  })

  test('doctor calls a full server unavailable, and not unsafe', async ({ onTestFinished }) => {
    const full = await RedisServer.start('--maxmemory', '1')
    onTestFinished(() => full.end())
    expect(await new CliProcess(['doctor', '--url', full.url]).ended).toMatchObject({
      code: 69,
      stdout: expect.stringContaining('redis: locks are unavailable'),
    })
  })

  test('an evicting server: both ways out', async ({ onTestFinished }) => {
    const args = ['--maxmemory', '1gb', '--maxmemory-policy', 'volatile-lru']
    const evicting = await RedisServer.start(...args)
    onTestFinished(() => evicting.end())
    const message = await readError(evicting.url, `127.0.0.1:${evicting.port} can evict`)
    expect(message).toContain(await readFinding(evicting.url, 'can evict'))
    await expectLock(`${evicting.url}?${extract(message, /parameter (\S+) to the URL/)}`)
    const option = extract(message, /pass \{ (\w+): true \} to connect/)
    const locks = connect(evicting.url, { [option]: true })
    onTestFinished(() => locks.close())
    expect(await locks.run('b', { wait: '20s' }, () => 'ran')).toBe('ran')
    for (const command of getCommands(message)) await send(command, evicting)
    await expectFixed(evicting.url, 'can evict')
  })

  test('an eviction policy without a maxmemory', async (context) => {
    const evicting = await RedisServer.start('--maxmemory-policy', 'volatile-lru')
    context.onTestFinished(() => evicting.end())
    const message = await readFinding(evicting.url, 'can evict')
    const [setting, value] = [extract(message, /^(\S+) is/), extract(message, /set it to (\w+)/)]
    await send(`CONFIG SET ${setting} ${value}`, evicting)
    await expectFixed(evicting.url, 'can evict')
  })

  test('no persistence', async () => {
    for (const command of getCommands(await readFinding(server.url, 'appendonly is off')))
      await send(command)
    await expectFixed(server.url, 'appendonly')
  })

  test('a clock that is ahead', async ({ onTestFinished, skip }) => {
    const clock = FakeClock.create() ?? skip('there is no C compiler')
    onTestFinished(() => clock.end())
    const skewed = await RedisServer.startWith({ env: clock.env })
    onTestFinished(() => skewed.end())
    clock.jump(60_000)
    await readFinding(skewed.url, 'synchronize the clocks')
    clock.jump(-60_000)
    await expectFixed(skewed.url, 'synchronize the clocks')
  })

  test('a user without INFO: doctor names the settings, and does not say safe', async () => {
    await send('ACL SETUSER limited on >secret ~* &* +@all -@dangerous')
    const url = server.url.replace('//', '//limited:secret@')
    const { stdout } = await new CliProcess(['doctor', '--url', url]).ended
    expect(stdout).toContain('see the warnings above')
    expect(stdout).not.toMatch(/safe|proxy/)
    const message = await readFinding(url, 'maxmemory-policy noeviction, appendonly yes')
    await send(`ACL SETUSER limited ${extract(message, /grant this user (.+)/)}`)
    await expectFixed(url, 'could not be checked')
  })

  test('a user who cannot see restarts', async () => {
    await send('ACL SETUSER blind on >secret ~* &* +@all -info')
    const url = server.url.replace('//', '//blind:secret@')
    const message = await readFinding(url, 'cannot see restarts')
    await send(`ACL SETUSER blind ${extract(message, /grant this user (.+)/)}`)
    await expectFixed(url, 'restart or a failover')
  })

  test('a user who may not read the marker of a restart', async () => {
    await send('ACL SETUSER narrow on >secret ~holdfast:{* &* +@all')
    const url = server.url.replace('//', '//narrow:secret@')
    const message = await readFinding(url, 'cannot tell each other')
    await send(`ACL SETUSER narrow ~${extract(message, /scripts to access (\S+),/)}`)
    await expectFixed(url, 'restart or a failover')
  })

  test('a wrong password, and a user without channels', async () => {
    await send('ACL SETUSER app on >secret ~* resetchannels +@all')
    await readError(server.url.replace('//', '//app:wrong@'), 'password')
    const url = server.url.replace('//', '//app:secret@')
    await send(`ACL SETUSER app ${extract(await readFinding(url, 'channel'), /(&\S+\*)/)}`)
    await expectFixed(url, 'channel')
  })
})

describe.concurrent('the URL', () => {
  test('names a cluster or a sentinel, but the server is neither', async () => {
    const clusterUrl = server.url.replace(':', '+cluster:')
    const message = await readError(clusterUrl, 'not a cluster')
    await expectLock(clusterUrl.replace(extract(message, /remove (\S+) from/), ''))

    const sentinelUrl = `${server.url.replace(':', '+sentinel:')}/main`
    const advice = await readError(sentinelUrl, 'not a sentinel')
    const suffix = extract(advice, /remove (\S+) and the name of the primary/)
    await expectLock(sentinelUrl.replace(suffix, '').replace('/main', ''))
  })

  test('lacks the scheme of a sentinel, or has a wrong name', async ({ onTestFinished }) => {
    const sentinel = await RedisServer.sentinel('main', server.port, undefined, 60_000)
    onTestFinished(() => sentinel.end())
    const example = extract(await readError(sentinel.url, 'if it is a sentinel'), /write (\S+),/)
    const url = example.replace('host:26379', `127.0.0.1:${sentinel.port}`)
    await readError(url, 'check its name')
    await expectLock(url.replace(/name$/, 'main'))
  })

  test('has a database number in a cluster', async ({ onTestFinished }) => {
    const cluster = await startSingleNodeCluster({}, '--cluster-node-timeout', '60000')
    onTestFinished(() => cluster.end())
    await readError(`${cluster.server.url}/1`, 'remove the database number')
    await expectLock(cluster.server.url)
  })

  test('asks for TLS on a port without it', async () => {
    await readError(server.url.replace('redis:', 'rediss:'), 'connect without TLS')
    await expectLock(server.url)
  })

  test.skipIf(isTwemproxyMissing())('asks too much of a proxy', async ({ onTestFinished }) => {
    const proxy = await startTwemproxy()
    onTestFinished(() => proxy.end())
    await readError(`${proxy.url}/1?replicas=1`, 'remove the database number')
    await readError(`${proxy.url}?replicas=1`, 'remove the option replicas')
    await expectLock(proxy.url)

    await withLocks(proxy.url, async (locks) => {
      await locks.acquire('listed')
      await expect(Array.fromAsync(locks.admin.list())).rejects.toThrow('inspect locks by name')
      expect((await locks.admin.inspect('listed'))?.holders).toHaveLength(1)
    })
    await readFinding(proxy.url, 'run doctor against each server behind it')
    for (const { url } of proxy.shards) await expectFixed(url, 'could not be checked')
  })
})

describe('replicas', async () => {
  const { primary, replicas } = closeAfterFile(await ReplicaGroup.start(2))

  test('an address that leads to a replica: the primary, or the sentinels', async () => {
    const balancer = closeAfterTest(await TcpProxy.start(replicas[1]!.port))
    const url = `redis://127.0.0.1:${balancer.port}`
    const message = await readError(url, 'use an address that leads only to the primary')
    balancer.redirect(primary.port)
    await expectLock(url)
    const sentinel = closeAfterTest(await RedisServer.sentinel('main', primary.port))
    await expectLock(`${extract(message, /write (\S+:\/\/)/)}127.0.0.1:${sentinel.port}/main`)
  })

  test('a replica, read-only or writable: the primary', async () => {
    await readFinding(replicas[0]!.url, 'connect to the primary')
    await send('CONFIG SET replica-read-only no', replicas[0])
    await readError(replicas[0]!.url, 'connect to the primary')
    await expectFixed(primary.url, 'connect to the primary')
  })

  test.for([
    { total: 1, query: '', advised: '1' },
    { total: 2, query: '', advised: '1' },
    { total: 3, query: '?replicas=1', advised: '2' },
  ])('too few of $total replicas must confirm a lock', async ({ total, query, advised }) => {
    const { url } = total === 2 ? primary : closeAfterTest(await ReplicaGroup.start(total)).primary
    const message = await readFinding(url + query, 'after a failover')
    expect(extract(message, /set replicas to (\d+)/)).toBe(advised)
    expect(message).toContain('locks stop while any server is down')
    expect(/replica-priority.*SENTINEL FAILOVER.*still reach/.test(message)).toBe(total > 1)
    await expectFixed(`${url}?replicas=${advised}`, 'after a failover')
  })

  test('a replica that does not confirm is repaired', async () => {
    replicas[0]!.freeze()
    await readError(`${primary.url}?replicas=2`, 'check the replicas', 'unconfirmed', 5000)
    replicas[0]!.thaw()
    await expectLock(`${primary.url}?replicas=2`)
  })
})
