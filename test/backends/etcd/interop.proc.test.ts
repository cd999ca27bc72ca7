/** holdfast in one queue with `etcdctl` and with a Go program that uses etcd's own recipes. */

import { execFile, spawn, spawnSync } from 'node:child_process'
import { appendFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import { EtcdClient } from '../../../src/backends/etcd/grpc/client.ts'
import { getPrefixRange } from '../../../src/backends/etcd/queue/keys.ts'
import type { LeaseHandle } from '../../../src/core/lease/lease-handle.ts'
import type { Lease, Locks } from '../../../src/index.ts'
import type { TestOptions } from '../../harness/connect.ts'
import { REFUSED } from '../../harness/helpers/busy-errors.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { CliProcess } from '../../harness/helpers/cli.ts'
import { killOnExit } from '../../harness/processes/kill-on-exit.ts'
import { ETCDCTL } from '../../harness/servers/binaries.ts'
import { Etcd, connectWithLongTimeout } from '../../harness/servers/etcd.ts'

const cluster = closeAfterFile(await Etcd.start())
const endpoint = cluster.endpoints[0]!
const admin = closeAfterFile(new EtcdClient({ endpoints: [endpoint] }))
const URL = `${endpoint.replace('http', 'etcd')}?lockPrefix=/locks/&electionPrefix=/elections/`
const POLL_OPTIONS = { timeout: 60_000, interval: 20 }

const directory = mkdtempSync(join(tmpdir(), 'holdfast-interop-'))
afterAll(() => rmSync(directory, { recursive: true }))

const hasGo = spawnSync('go', ['version']).status === 0
if (!hasGo) console.warn("Go is not installed, so the tests with Go's etcd client are skipped")

function connect(options: TestOptions = {}): Locks {
  return closeAfterTest(connectWithLongTimeout(URL, options))
}

/** Starts a program that ends with the test, and gives access to its output line by line. */
function start(program: string, args: readonly string[]) {
  const child = spawn(program, args, { stdio: ['pipe', 'pipe', 'inherit'] })
  killOnExit(child)
  onTestFinished(() => void child.kill('SIGKILL'))
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]()
  const readLine = async (): Promise<string> => String((await lines.next()).value)
  return {
    readLine,
    kill: (signal: NodeJS.Signals) => void child.kill(signal),
    send(command: string): Promise<string> {
      child.stdin.write(`${command}\n`)
      return readLine()
    },
  }
}

const startEtcdctl = (...args: string[]) => start(ETCDCTL, ['--endpoints', endpoint, ...args])

async function waitForQueueLength(path: string, length: number): Promise<void> {
  const count = async (): Promise<number> =>
    (await admin.call('Range', getPrefixRange(`${path}/`))).count
  await expect.poll(count, POLL_OPTIONS).toBe(length)
}

/** Starts a holdfast process that holds a lock or leads with a short TTL, and kills it. */
async function crashWhile(command: 'run' | 'lead', name: string, whenHeld: () => Promise<void>) {
  const cli = new CliProcess([command, name, '--ttl', '3s', '--url', URL, '--', 'sleep', '600'])
  onTestFinished(() => cli.kill('SIGKILL'))
  await waitForQueueLength(`${command === 'run' ? '/locks' : '/elections'}/${name}`, 1)
  await whenHeld()
  cli.kill('SIGKILL')
}

describe('etcdctl', () => {
  test('lock and holdfast take turns in FIFO order', async () => {
    const locks = connect()
    const first = await locks.acquire('deploy')
    const etcdctl = startEtcdctl('lock', '/locks/deploy')
    await waitForQueueLength('/locks/deploy', 2)
    let third: Lease | undefined
    const acquired = locks.acquire('deploy').then((lease) => (third = lease))
    await waitForQueueLength('/locks/deploy', 3)
    await first.release()
    const key = await etcdctl.readLine()
    expect((await locks.admin.inspect('deploy'))?.holders).toMatchObject([
      { exclusive: true, owner: { foreignKey: key } },
    ])
    expect(third).toBeUndefined()
    etcdctl.kill('SIGINT')
    expect(await (await acquired).release()).toBe('released')
  })

  test('elect wins against holdfast, and its proposal is the label of the leader', async () => {
    const election = connect().election('scheduler')
    const etcdctl = startEtcdctl('elect', '/elections/scheduler', '10.0.0.7:8080')
    await etcdctl.readLine()
    expect((await election.leader())?.owner.label).toBe('10.0.0.7:8080')
    expect(await election.tryAcquire()).toBeUndefined()
    const term = election.acquire()
    await waitForQueueLength('/elections/scheduler', 2)
    etcdctl.kill('SIGINT')
    expect(await (await term).release()).toBe('released')
  })

  test('observers and candidates follow a value that the leader proclaims', async () => {
    const key = await startEtcdctl('elect', '/elections/moving', 'host:8080').readLine()
    const election = connect().election('moving')
    const reported: unknown[] = []
    const candidate = election.campaign({
      onStartedLeading() {},
      onNewLeader: ({ owner }) => reported.push(owner.label),
    })
    const leaders = election.observe()
    const { fencingToken } = (await leaders.next()).value
    await expect.poll(() => reported, POLL_OPTIONS).toEqual(['host:8080'])
    // `Proclaim` makes the same write.
    await startEtcdctl('put', '--ignore-lease', key, 'host:9090').readLine()
    const { value: proclaimed } = await leaders.next()
    expect(proclaimed).toMatchObject({ fencingToken, owner: { label: 'host:9090' } })
    await expect.poll(() => reported, POLL_OPTIONS).toEqual(['host:8080', 'host:9090'])
    await candidate.stop()
  })

  test('elect --listen prints the label of a leader, and no part of its owner token', async () => {
    const term = await connect().election('watched').acquire({ label: '10.0.0.8:8080' })
    const listener = startEtcdctl('elect', '--listen', '/elections/watched')
    const [key, value] = [await listener.readLine(), await listener.readLine()]
    expect(JSON.parse(value)).toMatchObject({ label: '10.0.0.8:8080' })
    const secret = (term as LeaseHandle).heldLock.ref.ownerToken.slice(0, 8)
    for (const form of [secret, Buffer.from(secret).toString('hex')])
      expect(key + value).not.toContain(form)
  })

  test('a lock that it holds is listed, and is never force-released', async () => {
    const locks = connect()
    await locks.acquire('listed:own')
    const key = await startEtcdctl('lock', '/locks/listed:foreign').readLine()
    const listed = (await Array.fromAsync(locks.admin.list())).map(({ name }) => name)
    expect(listed).toEqual(expect.arrayContaining(['listed:foreign', 'listed:own']))
    await expect(locks.acquire('listed:foreign', { wait: 0 })).rejects.toMatchObject({
      ...REFUSED,
      holder: `etcd key ${key}`,
    })
    const { fencingToken } = (await locks.admin.inspect('listed:foreign'))!.holders[0]!
    await expect(locks.admin.forceRelease('listed:foreign', fencingToken)).rejects.toMatchObject({
      code: 'PERMISSION_DENIED',
      message: expect.stringContaining(`etcdctl lease revoke ${key.split('/').at(-1)}`),
    })
    const request = new CliProcess(['release', 'listed:foreign', '--request', '--url', URL])
    const { stderr } = await request.ended
    expect(stderr).toContain('another etcd client')
    expect(stderr).not.toContain('--force')
    await waitForQueueLength('/locks/listed:foreign', 1)
  })

  test('a lock below a name blocks that name, as it does in Go', async () => {
    const locks = connect()
    await startEtcdctl('lock', '/locks/parent/child').readLine()
    expect(await locks.tryAcquire('parent')).toBeUndefined()
    expect(await locks.readWriteLock('parent').readLock().tryAcquire()).toBeUndefined()
  })
})

test('a key without a lease blocks its lock until it is deleted', async () => {
  const locks = connect()
  const key = Buffer.from('/locks/data/settings')
  await admin.call('Put', { key, value: Buffer.from([0xff, 0x1b, 0x00]) })
  await expect(locks.acquire('data', { wait: 0 })).rejects.toThrow(
    '"data" is held by etcd key /locks/data/settings. To wait for it, set wait.',
  )
  const acquired = locks.acquire('data')
  await waitForQueueLength('/locks/data', 2)
  expect((await locks.admin.inspect('data'))?.waiters).toHaveLength(1)
  await admin.call('DeleteRange', { key })
  expect(await (await acquired).release()).toBe('released')
})

test('a reader under a longer prefix is a foreign key for the name above it', async () => {
  const nested = closeAfterTest(connectWithLongTimeout(URL.replace('/locks/', '/locks/team/')))
  await nested.readWriteLock('x').readLock().acquire()
  expect(await connect().readWriteLock('team').readLock().tryAcquire()).toBeUndefined()
})

test('a path that repeats the prefix is rejected with the name to use', async () => {
  const locks = connect()
  await expect(locks.acquire('/locks/deploy')).rejects.toThrow('use "deploy"')
  await expect(locks.admin.inspect('/locks/deploy')).rejects.toThrow('use "deploy"')
})

test('a name is rejected only if it is stored under a custom prefix', async () => {
  const locks = connect()
  for (const lock of [locks.mutex('a/b'), locks.mutex('50%'), locks.election('a/b')])
    await expect(lock.acquire()).rejects.toMatchObject({ code: 'INVALID_CONFIG' })
  await locks.semaphore('a/b', 2).run(() => {})
  await closeAfterTest(connectWithLongTimeout(URL.split('?')[0]!)).run('a/b', () => {})
})

describe.skipIf(!hasGo)("Go's concurrency package", () => {
  const program = join(directory, 'client')
  const startGo = (sessionTtlSeconds = 60) => start(program, [endpoint, String(sessionTtlSeconds)])

  beforeAll(async () => {
    // The module that builds the etcd server for the tests also pins its client.
    const source = resolve('test/backends/etcd/go/main.go')
    const args = ['build', '-trimpath', '-buildvcs=false', '-o', program, source]
    await promisify(execFile)('go', args, { cwd: 'tools/deps/etcd/3.6' })
  }, 900_000)

  test('holders never overlap, and are served in the order of their fencing tokens', async () => {
    const log = join(directory, 'log')
    writeFileSync(log, '')
    const runInNode = async (locks: Locks): Promise<void> => {
      for (let round = 0; round < 40; round += 1)
        await locks.run('shared', async ({ fencingToken }) => {
          appendFileSync(log, `enter ${fencingToken} node\n`)
          await sleep(1)
          appendFileSync(log, `leave ${fencingToken} node\n`)
        })
    }
    const gate = await connect().acquire('shared')
    const workers = [
      ...[1, 2].map(() => startGo().send(`work /locks/shared 40 ${log}`)),
      ...[1, 2, 3].map(() => runInNode(connect())),
    ]
    await waitForQueueLength('/locks/shared', 6)
    await gate.release()
    await Promise.all(workers)
    const lines = readFileSync(log, 'utf8').trim().split('\n')
    const entered = lines.filter((line) => line.startsWith('enter'))
    expect(entered).toHaveLength(200)
    expect(lines).toEqual(entered.flatMap((line) => [line, line.replace('enter', 'leave')]))
    const tokens = entered.map((line) => Number(line.split(' ')[1]))
    expect(tokens).toEqual([...new Set(tokens)].sort((a, b) => a - b))
  })

  const recipes = [
    {
      kind: 'a lock',
      prefix: '/locks',
      command: 'run',
      get: (locks: Locks, name: string) => locks.mutex(name),
      acquireInGo: (name: string) => `lock /locks/${name}`,
      releaseInGo: 'unlock',
    },
    {
      kind: 'an election',
      prefix: '/elections',
      command: 'lead',
      get: (locks: Locks, name: string) => locks.election(name),
      acquireInGo: (name: string) => `campaign /elections/${name} go`,
      releaseInGo: 'resign',
    },
  ] as const

  describe.each(recipes)('in $kind', ({ prefix, command, get, acquireInGo, releaseInGo }) => {
    test('each side wakes the other, in FIFO order', async () => {
      // These waiters would not poll for 20 minutes, so only a watch event can wake them.
      const locks = connect({ ttl: '1h', claimTimeoutMs: 3_600_000, waiterTtlMs: 3_600_000 })
      const served: number[] = []
      const inNode = async (): Promise<void> =>
        get(locks, 'fifo').run(({ fencingToken }) => void served.push(Number(fencingToken)))
      const inGo = async (): Promise<void> => {
        const go = startGo()
        served.push(Number(await go.send(acquireInGo('fifo'))))
        await go.send(releaseInGo)
      }
      const gate = await get(locks, 'fifo').acquire()
      const callers: Promise<void>[] = []
      for (const call of [inGo, inNode, inGo, inNode]) {
        callers.push(call())
        await waitForQueueLength(`${prefix}/fifo`, callers.length + 1)
      }
      const { waiters } = (await locks.admin.inspect('fifo', {
        kind: command === 'run' ? 'lock' : 'election',
      }))!
      expect(served).toEqual([])
      await gate.release()
      await Promise.all(callers)
      expect(waiters.map(({ owner }) => 'foreignKey' in owner)).toEqual([true, false, true, false])
      expect(served).toEqual(waiters.map(({ fencingToken }) => Number(fencingToken)))
    })

    test('holdfast takes over when the session of a killed Go program expires', async () => {
      const go = startGo(3)
      const goToken = BigInt(await go.send(acquireInGo('go-dies')))
      const acquired = get(connect(), 'go-dies').acquire()
      await waitForQueueLength(`${prefix}/go-dies`, 2)
      go.kill('SIGKILL')
      expect((await acquired).fencingToken).toBeGreaterThan(goToken)
    })

    test('Go takes over when the lease of a killed holdfast process expires', async () => {
      const granted = vi.fn<(line: string) => void>()
      await crashWhile(command, 'node-dies', async () => {
        void startGo().send(acquireInGo('node-dies')).then(granted)
        await waitForQueueLength(`${prefix}/node-dies`, 2)
        expect(granted).not.toHaveBeenCalled()
      })
      await expect
        .poll(() => granted, POLL_OPTIONS)
        .toHaveBeenCalledWith(expect.stringMatching(/^\d+$/))
    })
  })

  test('Go waits for all earlier readers, and later readers wait for Go', async () => {
    const readLock = connect().readWriteLock('catalog').readLock()
    const [first, second] = await Promise.all([readLock.acquire(), readLock.acquire()])
    const go = startGo()
    expect(await go.send('try /locks/catalog')).toBe('busy')
    const granted = vi.fn<(line: string) => void>()
    const locked = go.send('lock /locks/catalog').then(granted)
    await waitForQueueLength('/locks/catalog', 3)
    expect(await readLock.tryAcquire()).toBeUndefined()
    await second.release()
    await first.renew()
    expect(granted).not.toHaveBeenCalled()
    await first.release()
    await locked
    expect(await readLock.tryAcquire()).toBeUndefined()
    await go.send('unlock')
    expect(await readLock.tryAcquire()).toBeDefined()
  })

  test('Go reads the label of a holdfast leader', async () => {
    await connect().election('address').acquire({ label: '10.0.0.9:8080' })
    const value = await startGo().send('leader /elections/address')
    expect(JSON.parse(value)).toMatchObject({ label: '10.0.0.9:8080' })
  })
})
