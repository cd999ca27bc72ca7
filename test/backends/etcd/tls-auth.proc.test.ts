/** Different ways to connect: users with minimal rights, tokens that expire, certificates, and what `diagnose` reports. */
import { execFile } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import type { TestContext } from 'vitest'
import { describe, expect, test, vi } from 'vitest'
import {
  GRPC_STATUS,
  toEtcdBackendError,
  grpcStatusToError,
} from '../../../src/backends/etcd/errors.ts'
import { EtcdBackend, EtcdClient } from '../../../src/backends/etcd/index.ts'
import type { Backend, LockRequest } from '../../../src/contract.ts'
import { MAX_CAPACITY } from '../../../src/contract.ts'
import { createBackendForUrl } from '../../../src/connect.ts'
import type { Lease, Locks } from '../../../src/index.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { readPage } from '../../../tools/docs/pages.ts'
import { ETCD, versionOf } from '../../../harness/servers/binaries.ts'
import { createCertificates } from '../../../harness/servers/certificates.ts'
import { connect } from '../../../harness/connect.ts'
import {
  Etcd,
  LONG_TIMEOUT,
  connectWithLongTimeout,
  startGrpcProxy,
} from '../../../harness/servers/etcd.ts'
import { recordBackendEvents, bindCommands } from '../../helpers/commands.ts'

const TOKEN_S = 2
const SHORT_TOKENS = ['--auth-token-ttl', String(TOKEN_S)]
const WAIT = { timeout: 30_000 }
/** Longer than any test, so no lease ends because the machine is slow. */
const LASTING = { ttl: '90s', waiterTtlMs: 90_000 } as const

/** `onTestFinished` of a test that runs beside others. Each test ends its own servers. */
type Finished = TestContext['onTestFinished']

function locksAt(url: string, onTestFinished: Finished): Locks {
  const locks = connectWithLongTimeout(url, LASTING)
  onTestFinished(() => locks.close())
  return locks
}

async function startEtcd(
  onTestFinished: Finished,
  ...words: Parameters<typeof Etcd.start>
): Promise<Etcd> {
  const etcd = await Etcd.start(...words)
  onTestFinished(() => etcd.end())
  return etcd
}

/** One caller holds, and the next one is notified. */
async function handOver(locks: Locks, name = 'x'): Promise<void> {
  const first = await locks.acquire(name)
  const second = locks.acquire(name)
  await vi.waitUntil(async () => (await locks.inspect(name))?.waiters.length === 1, WAIT)
  expect(await first.release()).toBe('released')
  expect(await (await second).release()).toBe('released')
}

/** Renew until it works: a renewal is only one request, and a busy machine may not answer in time. */
async function renewed(lease: Lease): Promise<void> {
  const renew = (): Promise<boolean> =>
    lease.renew().then(
      () => true,
      () => false,
    )
  await vi.waitUntil(renew, WAIT)
}

/** A program takes a lock for longer than anybody waits here, and ends at once. */
async function endsAndGivesBack(url: string, onTestFinished: Finished): Promise<void> {
  const program = `import { connect } from 'holdfast'
    await connect(process.argv[1], { ttl: '5m', wait: '60s' }).acquire('ended')`
  await promisify(execFile)(process.execPath, ['--input-type=module', '-e', program, url])
  const next = await locksAt(url, onTestFinished).acquire('ended', { wait: '1m' })
  await next.release()
}

/** Somebody joins the queue of a name, and keeps the place for longer than any test takes. */
async function joined(backend: Backend, name: string): Promise<LockRequest> {
  const whole = {
    weight: MAX_CAPACITY,
    capacity: MAX_CAPACITY,
    ttlMs: 90_000,
    waiterTtlMs: 90_000,
    blocking: true,
  }
  const entry = { name, ownerToken: realRuntime.token(), ...whole }
  await bindCommands(backend).acquire(entry)
  return entry
}

function levels(findings: Awaited<ReturnType<Locks['diagnose']>>, level: string): string[] {
  return findings
    .filter((each) => each.severity === level)
    .map(({ check, message }) => `${check}: ${message}`)
}

/** Adds the user, role and rights of docs/backends/etcd.md, and switches authentication on. @param certificates arguments of `etcdctl` */
async function addUsers(etcd: Etcd, certificates: readonly string[] = []): Promise<void> {
  const page = /```sh\n(etcdctl role add[^`]+)```/.exec(readPage('docs/backends/etcd.md'))![1]!
  const lines = page.trim().replaceAll('etcdctl ', '').split('\n')
  for (const line of [...lines, 'user add root:secret', 'user grant-role root root', 'auth enable'])
    await etcd.etcdctl([...certificates, ...line.split(' ')])
}

/** A cluster of one member with these users. */
async function withUsers(
  onTestFinished: Finished,
  args = SHORT_TOKENS,
): Promise<{ etcd: Etcd; host: string }> {
  const etcd = await startEtcd(onTestFinished, 1, { args })
  await addUsers(etcd)
  return { etcd, host: etcd.endpoints[0]!.replace('http://', '') }
}

/** Runs `etcdctl` as root, while authentication is on. */
function asRoot(etcd: Etcd, words: string, input?: string): Promise<string> {
  return etcd.etcdctl(['--user', 'root:secret', ...words.split(' ')], input)
}

/** The arguments that make a member use JWT tokens. */
async function jwtTokens(onTestFinished: Finished, ttl = '1h'): Promise<string[]> {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-etcd-jwt-'))
  onTestFinished(() => rmSync(directory, { recursive: true, force: true }))
  const openssl = (words: string): Promise<unknown> =>
    promisify(execFile)('openssl', words.split(' '), { cwd: directory })
  await openssl('genrsa -out key 2048')
  await openssl('rsa -in key -pubout -out public')
  const [key, pub] = ['key', 'public'].map((file) => join(directory, file))
  return ['--auth-token', `jwt,pub-key=${pub},priv-key=${key},sign-method=RS256,ttl=${ttl}`]
}

describe.concurrent('users', () => {
  test('the rights of the page are enough, and no others are needed', async ({
    onTestFinished,
  }) => {
    const { host } = await withUsers(onTestFinished)
    const locks = locksAt(`etcd://holdfast:secret@${host}`, onTestFinished)
    await handOver(locks)
    await locks.run(['a', 'b'], async () => {})
    const findings = await locks.diagnose()
    expect(levels(findings, 'error')).toEqual([])
    expect(findings.map(({ check }) => check)).toEqual(
      expect.arrayContaining(['latency', 'version', 'leader', 'permissions']),
    )
  })

  test.for([false, true])(
    'a program that ends gives its lock back, with a long token: %s',
    async (jwt, context) => {
      const { onTestFinished } = context
      const { host } = await withUsers(onTestFinished, jwt ? await jwtTokens(onTestFinished) : [])
      await endsAndGivesBack(`etcd://holdfast:secret@${host}`, onTestFinished)
    },
  )

  test('through grpc-proxy, a user renews, hands over, and releases at exit', async ({
    onTestFinished,
  }) => {
    const etcd = await startEtcd(onTestFinished)
    const proxy = await startGrpcProxy(etcd)
    onTestFinished(() => proxy.end())
    await addUsers(etcd)
    const url = `etcd://holdfast:secret@127.0.0.1:${proxy.port}`
    const locks = locksAt(url, onTestFinished)
    const lease = await locks.acquire('renewed')
    // Switching authentication off and on invalidates all tokens.
    await asRoot(etcd, 'auth disable')
    await etcd.etcdctl(['auth', 'enable'])
    await renewed(lease)
    await handOver(locks)
    await endsAndGivesBack(url, onTestFinished)
    expect(levels(await locks.diagnose(), 'error')).toEqual([])
    const wrong = locksAt(url.replace('secret', 'mistyped'), onTestFinished)
    await expect(wrong.acquire('x')).rejects.toMatchObject({ code: 'PERMISSION_DENIED' })
  })

  test('a wrong password, and a right that is missing, say so', async ({ onTestFinished }) => {
    const { etcd, host } = await withUsers(onTestFinished)
    const wrong = locksAt(`etcd://holdfast:mistyped@${host}`, onTestFinished)
    await expect(wrong.acquire('x')).rejects.toMatchObject({ code: 'PERMISSION_DENIED' })
    await expect(wrong.acquire('x')).rejects.not.toThrow(/mistyped/)
    await asRoot(etcd, 'user add other:secret')
    const other = locksAt(`etcd://other:secret@${host}`, onTestFinished)
    await expect(other.acquire('x')).rejects.toMatchObject({ code: 'PERMISSION_DENIED' })
    expect(levels(await other.diagnose(), 'error')).toEqual([
      expect.stringContaining('permissions'),
    ])
  })

  test('a holder and a waiter log in again when their auth tokens expire', async ({
    onTestFinished,
  }) => {
    // A simple token would never expire, because etcd extends it with each request.
    const { host } = await withUsers(onTestFinished, await jwtTokens(onTestFinished, '5s'))
    const locks = locksAt(`etcd://holdfast:secret@${host}`, onTestFinished)
    const other = locksAt(`etcd://holdfast:secret@${host}`, onTestFinished)
    const lease = await locks.acquire('x', { ttl: '10s' })
    const waiting = other.acquire('x', { ttl: '10s' })
    await sleep(12_000)
    expect(lease.state, String(lease.signal.reason)).toBe('held')
    expect(await lease.release()).toBe('released')
    const next = await waiting
    await sleep(12_000)
    expect(next.state, String(next.signal.reason)).toBe('held')
    await next.release()
    await handOver(locks)
  })

  test('a watch that is asked for when the token has ended is there all the same', async ({
    onTestFinished,
  }) => {
    const { host } = await withUsers(onTestFinished)
    const [backend, other] = [0, 1].map(() =>
      createBackendForUrl(`etcd://holdfast:secret@${host}`),
    ) as [Backend, Backend]
    for (const each of [backend, other]) onTestFinished(() => each.close())
    // The watch of this waiter keeps the stream open. The stream goes on with the token that it began with.
    await joined(other, 'first')
    await joined(backend, 'first')
    await sleep(3 * TOKEN_S * 1000)
    const hints = recordBackendEvents(backend)
    const holder = await joined(other, 'second')
    await joined(backend, 'second')
    await bindCommands(other).release(holder)
    await vi.waitUntil(
      () => hints.some((hint) => hint.type === 'request-changed' && hint.name === 'second'),
      WAIT,
    )
  })
})

/** Events that end the token of a connected client. */
const ENDS: readonly (readonly [
  what: string,
  jwt: boolean,
  end: (etcd: Etcd) => Promise<unknown>,
])[] = [
  [
    'somebody adds a role, which ends every JWT token',
    true,
    (etcd) => asRoot(etcd, 'role add any'),
  ],
  [
    'the member is restarted, and has forgotten the tokens',
    false,
    async (etcd) => {
      await etcd.members[0]!.kill()
      etcd.members[0]!.launch()
      await etcd.waitUntilHealthy()
    },
  ],
  [
    'users are switched off and on again',
    false,
    async (etcd) => {
      await asRoot(etcd, 'auth disable')
      await etcd.etcdctl(['auth', 'enable'])
    },
  ],
]

describe.concurrent('the token of a connected client ends', () => {
  test.for(ENDS)(
    '%s: the holder and the waiter log in again',
    async ([, jwt, end], { onTestFinished }) => {
      const { etcd, host } = await withUsers(
        onTestFinished,
        jwt ? await jwtTokens(onTestFinished) : [],
      )
      const url = `etcd://holdfast:secret@${host}`
      const [holder, waiter] = [locksAt(url, onTestFinished), locksAt(url, onTestFinished)]
      const lease = await holder.acquire('x')
      const waiting = waiter.acquire('x')
      await vi.waitUntil(async () => (await holder.inspect('x'))?.waiters.length === 1, WAIT)
      await end(etcd)
      await renewed(lease)
      expect(await lease.release()).toBe('released')
      const next = await waiting
      expect(next.fencingToken).toBeGreaterThan(lease.fencingToken)
      expect(await next.release()).toBe('released')
      await handOver(waiter)
    },
  )

  test('clients that have a password already work before users are switched on, and afterwards', async ({
    onTestFinished,
  }) => {
    const { etcd, host } = await withUsers(onTestFinished, [])
    await asRoot(etcd, 'auth disable')
    const locks = locksAt(`etcd://holdfast:secret@${host}`, onTestFinished)
    const lease = await locks.acquire('x')
    await etcd.etcdctl(['auth', 'enable'])
    await renewed(lease)
    expect(await lease.release()).toBe('released')
    await handOver(locks)
  })

  test('the password was changed: a short wait says so, and a long one goes on when it is the old one again', async ({
    onTestFinished,
  }) => {
    const { etcd, host } = await withUsers(onTestFinished, [])
    const locks = locksAt(`etcd://holdfast:secret@${host}`, onTestFinished)
    const lease = await locks.acquire('x')
    await asRoot(etcd, 'user passwd holdfast --interactive=false', 'another')
    await expect(locks.acquire('y', { wait: '15s' })).rejects.toThrow('authentication failed')
    const waiting = locks.acquire('y', { wait: '5m' })
    await asRoot(etcd, 'user passwd holdfast --interactive=false', 'secret')
    expect(await (await waiting).release()).toBe('released')
    expect(await lease.release()).toBe('released')
  })
})

describe.concurrent('certificates', () => {
  test('by address: an authority, and a certificate of ours', async ({ onTestFinished }) => {
    const directory = mkdtempSync(join(tmpdir(), 'holdfast-etcd-ways-'))
    onTestFinished(() => rmSync(directory, { recursive: true, force: true }))
    await createCertificates(directory)
    const etcd = await startEtcd(onTestFinished, 1, { certificates: directory })
    const host = etcd.endpoints[0]!.replace('https://', '')
    const file = (name: string): string => encodeURIComponent(join(directory, name))
    const url = `etcds://${host}?ca=${file('ca.crt')}&cert=${file('client.crt')}&key=${file('client.key')}`
    const locks = locksAt(url, onTestFinished)
    const released = await vi.waitUntil(
      () =>
        locks.tryAcquire('y').then(
          (lease) => lease?.release(),
          () => undefined,
        ),
      WAIT,
    )
    expect(released).toBe('released')
    await handOver(locks)
    const without = locksAt(`etcds://${host}?ca=${file('ca.crt')}`, onTestFinished)
    const refusal = {
      code: 'INVALID_CONFIG',
      message: expect.stringContaining('it may require a client certificate') as string,
    }
    await expect(without.acquire('x', { wait: 0 })).rejects.toMatchObject(refusal)
    const members = locksAt(`etcds://127.0.0.1:1,${host}`, onTestFinished)
    const mayPass = {
      code: 'UNAVAILABLE',
      message: expect.stringContaining('ECONNREFUSED') as string,
    }
    await expect(members.acquire('x', { wait: 0 })).rejects.toMatchObject(mayPass)
    // From now on, the name in the certificate is the name of the user.
    const certificates = ['cacert=ca.crt', 'cert=client.crt', 'key=client.key'].map((word) => {
      return `--${word.replace('=', `=${directory}/`)}`
    })
    await addUsers(etcd, certificates)
    for (const line of ['user add client:other', 'user grant-role client holdfast'])
      await asRoot(etcd, `${certificates.join(' ')} ${line}`)
    await handOver(locks)
    await endsAndGivesBack(url, onTestFinished)
  })
})

describe.concurrent('diagnose', () => {
  test('three members, of which one is down', async ({ onTestFinished }) => {
    const etcd = await startEtcd(onTestFinished, 3)
    const hosts = etcd.endpoints.map((endpoint) => endpoint.replace('http://', ''))
    const locks = locksAt(`etcd://${hosts.join(',')}`, onTestFinished)
    expect(levels(await locks.diagnose(), 'ok')).toContain('leader: this member has a leader')
    await etcd.members[1]!.kill()
    // If that member was the leader, the others elect a new one soon.
    await vi.waitFor(async () => expect(levels(await locks.diagnose(), 'error')).toEqual([]), WAIT)
  })

  test('one member, its version, and a store that is full', async ({ onTestFinished }) => {
    const etcd = await startEtcd(onTestFinished, 1, {
      args: ['--quota-backend-bytes', String(64 * 1024)],
    })
    const host = etcd.endpoints[0]!.replace('http://', '')
    const locks = locksAt(`etcd://${host}`, onTestFinished)
    const { message } = (await locks.diagnose()).find(({ check }) => check === 'version')!
    expect(message).toContain(`version ${versionOf(ETCD)}`)
    const held = await locks.acquire('held', { ttl: '8s' })
    await etcd.etcdctl(['put', 'filler', 'x'.repeat(100_000)]).catch(() => {})
    await expect(locks.acquire('new', { wait: '5s' })).rejects.toMatchObject({ code: 'STORE_FULL' })
    expect(levels(await locks.diagnose(), 'error').join('\n')).toContain('NOSPACE')
    await sleep(9000)
    // The lease is still renewed and released.
    expect(held.state).toBe('held')
    expect(await held.release()).toBe('released')
  })
})

test('a client moves on from a learner to a voting member', async ({ onTestFinished }) => {
  const etcd = await startEtcd(onTestFinished)
  const learner = await etcd.addLearner()
  onTestFinished(() => learner.end())
  // The client starts at the first endpoint.
  const client = new EtcdClient(
    { endpoints: [learner.endpoint, ...etcd.endpoints] },
    { runtime: { ...realRuntime, random: () => 0 } },
  )
  const locks = connect(new EtcdBackend(client), LONG_TIMEOUT)
  onTestFinished(() => locks.close())
  expect(await locks.run('x', { wait: '1m' }, () => 'ran')).toBe('ran')
})

test.for(['without', 'with'])(
  'a URL that spans two clusters %s authentication is refused at the first lock, and by diagnose',
  async (authentication, { onTestFinished }) => {
    const clusters = [await startEtcd(onTestFinished), await startEtcd(onTestFinished)]
    if (authentication === 'with') await Promise.all(clusters.map((etcd) => addUsers(etcd)))
    // On a busy machine, one cluster could reply too late to be compared.
    const runtime = {
      ...realRuntime,
      after: (ms: number, fire: () => void) => realRuntime.after(100 * ms, fire),
    }
    const options = {
      endpoints: clusters.flatMap(({ endpoints }) => endpoints),
      user: 'holdfast',
      password: 'secret',
    }
    const locks = connect(new EtcdBackend(new EtcdClient(options, { runtime })), LONG_TIMEOUT)
    onTestFinished(() => locks.close())
    const text = expect.stringContaining('2 different clusters') as string
    await expect(locks.acquire('x', { wait: '1m' })).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: text,
    })
    expect(await locks.diagnose()).toContainEqual({
      severity: 'error',
      check: 'setup',
      message: text,
    })
  },
)

test('a write that is dropped during a leader transfer is retried', () => {
  expect(
    toEtcdBackendError(grpcStatusToError(GRPC_STATUS.unknown, 'raft proposal dropped')).code,
  ).toBe('UNAVAILABLE')
})
