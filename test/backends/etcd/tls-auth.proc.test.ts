/**
 * Authentication and TLS: minimal permissions, expiring auth tokens, certificates, and what
 * `diagnose` reports.
 */

import { execFile } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { describe, expect, test, type TestContext, vi } from 'vitest'
import { EtcdBackend } from '../../../src/backends/etcd/backend.ts'
import { EtcdClient } from '../../../src/backends/etcd/grpc/client.ts'
import { openConnection } from '../../../src/backends/etcd/grpc/connection.ts'
import {
  GRPC_STATUS,
  isAuthTokenRejected,
  toEtcdBackendError,
  grpcStatusToError,
} from '../../../src/backends/etcd/grpc/errors.ts'
import { createBackendForUrl } from '../../../src/connect/connect.ts'
import { type Backend, type LockRequest, MAX_CAPACITY } from '../../../src/contract.ts'
import type { Lease, Locks } from '../../../src/index.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { readSnippet } from '../../../tools/docs/pages.ts'
import { connect } from '../../harness/connect.ts'
import { recordBackendEvents, bindCommands } from '../../harness/helpers/commands.ts'
import { ETCD, versionOf } from '../../harness/servers/binaries.ts'
import { createCertificates } from '../../harness/servers/certificates.ts'
import {
  Etcd,
  LONG_TIMEOUT,
  connectWithLongTimeout,
  startGrpcProxy,
} from '../../harness/servers/etcd.ts'

/** A token that expires between the login and its first use would look like a wrong password. */
const TOKEN_TTL_SECONDS = 10
const POLL_OPTIONS = { timeout: 30_000 }
/** Longer than any test, so no lease ends because the machine is slow. */
const LONG_LEASE = { ttl: '90s', waiterTtlMs: 90_000 } as const

/** The `onTestFinished` of a concurrent test. Each test stops its own servers. */
type OnTestFinished = TestContext['onTestFinished']

function connectLocks(url: string, onTestFinished: OnTestFinished): Locks {
  const locks = connectWithLongTimeout(url, LONG_LEASE)
  onTestFinished(() => locks.close())
  return locks
}

async function startEtcd(
  onTestFinished: OnTestFinished,
  ...args: Parameters<typeof Etcd.start>
): Promise<Etcd> {
  const etcd = await Etcd.start(...args)
  onTestFinished(() => etcd.end())
  return etcd
}

/** Expects a release to promote and notify the next waiter. */
async function expectHandover(locks: Locks, name = 'x'): Promise<void> {
  const first = await locks.acquire(name)
  const second = locks.acquire(name)
  await vi.waitUntil(
    async () => (await locks.admin.inspect(name))?.waiters.length === 1,
    POLL_OPTIONS,
  )
  expect(await first.release()).toBe('released')
  expect(await (await second).release()).toBe('released')
}

/**
 * Renews until it succeeds: a renewal is sent only once, and a busy machine may not reply in time.
 */
async function renewUntilSuccess(lease: Lease): Promise<void> {
  const renew = (): Promise<boolean> =>
    lease.renew().then(
      () => true,
      () => false,
    )
  await vi.waitUntil(renew, POLL_OPTIONS)
}

/** Expects a process that exits with a long lease to release it. */
async function expectReleaseOnExit(url: string, onTestFinished: OnTestFinished): Promise<void> {
  const program = `import { connect } from 'holdfast'
    await connect(process.argv[1], { ttl: '5m', wait: '60s' }).acquire('ended')`
  await promisify(execFile)(process.execPath, ['--input-type=module', '-e', program, url])
  const next = await connectLocks(url, onTestFinished).acquire('ended', { wait: '1m' })
  await next.release()
}

/** Queues a request that outlasts any test. */
async function enqueueRequest(backend: Backend, name: string): Promise<LockRequest> {
  const exclusive = {
    weight: MAX_CAPACITY,
    capacity: MAX_CAPACITY,
    ttlMs: 90_000,
    waiterTtlMs: 90_000,
    blocking: true,
  }
  const request = { name, ownerToken: realRuntime.token(), ...exclusive }
  await bindCommands(backend).acquire(request)
  return request
}

function filterFindings(
  findings: Awaited<ReturnType<Locks['admin']['diagnose']>>,
  severity: string,
): string[] {
  return findings
    .filter((finding) => finding.severity === severity)
    .map(({ check, message }) => `${check}: ${message}`)
}

/**
 * Adds the documented user, role and permissions, and enables authentication.
 * `certificates` are arguments of `etcdctl`.
 */
async function addUsers(etcd: Etcd, certificates: readonly string[] = []): Promise<void> {
  const lines = readSnippet('etcd-role').replaceAll('etcdctl ', '').split('\n')
  for (const line of [...lines, 'user add root:secret', 'user grant-role root root', 'auth enable'])
    await etcd.etcdctl([...certificates, ...line.split(' ')])
}

/** Starts a cluster of one member with the documented users. */
async function startWithUsers(
  onTestFinished: OnTestFinished,
  args: readonly string[] = [],
): Promise<{ etcd: Etcd; host: string }> {
  // At the default cost, the logins of concurrent tests saturate the CPU.
  const etcd = await startEtcd(onTestFinished, 1, { args: ['--bcrypt-cost=4', ...args] })
  await addUsers(etcd)
  return { etcd, host: etcd.endpoints[0]!.replace('http://', '') }
}

/** Runs `etcdctl` as root, while authentication is on. */
function runAsRoot(etcd: Etcd, args: string, input?: string): Promise<string> {
  return etcd.etcdctl(['--user', 'root:secret', ...args.split(' ')], input)
}

/** The arguments that make a member use JWT tokens. */
async function createJwtArgs(onTestFinished: OnTestFinished, ttl = '1h'): Promise<string[]> {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-etcd-jwt-'))
  onTestFinished(() => rmSync(directory, { recursive: true, force: true }))
  const openssl = (args: string): Promise<unknown> =>
    promisify(execFile)('openssl', args.split(' '), { cwd: directory })
  await openssl('genrsa -out key 2048')
  await openssl('rsa -in key -pubout -out public')
  const [key, pub] = ['key', 'public'].map((file) => join(directory, file))
  return ['--auth-token', `jwt,pub-key=${pub},priv-key=${key},sign-method=RS256,ttl=${ttl}`]
}

/** Waits until the server rejects a new JWT, and therefore every JWT that it has issued so far. */
async function waitForJwtExpiry(etcd: Etcd): Promise<void> {
  const closing = new AbortController()
  try {
    const connection = await openConnection(etcd.endpoints[0]!, {}, () => {}, closing.signal)
    const [login] = await connection.call('Authenticate', [{ name: 'root', password: 'secret' }])
    const read = () => connection.call('Range', [{ key: Buffer.from('k') }], login!.token)
    await vi.waitUntil(() => read().then(() => false, isAuthTokenRejected), {
      timeout: 60_000,
      interval: 250,
    })
  } finally {
    closing.abort()
  }
}

describe.concurrent('authentication', () => {
  test('the documented permissions suffice', async ({ onTestFinished }) => {
    const { host } = await startWithUsers(onTestFinished)
    const locks = connectLocks(`etcd://holdfast:secret@${host}`, onTestFinished)
    await expectHandover(locks)
    await locks.run(['a', 'b'], async () => {})
    const findings = await locks.admin.diagnose()
    expect(filterFindings(findings, 'error')).toEqual([])
    expect(findings.map(({ check }) => check)).toEqual(
      expect.arrayContaining(['latency', 'version', 'leader', 'permissions']),
    )
  })

  test.for([false, true])(
    'a process that exits releases its lock (JWT: %s)',
    async (usesJwt, context) => {
      const { onTestFinished } = context
      const { host } = await startWithUsers(
        onTestFinished,
        usesJwt ? await createJwtArgs(onTestFinished) : [],
      )
      await expectReleaseOnExit(`etcd://holdfast:secret@${host}`, onTestFinished)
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
    const locks = connectLocks(url, onTestFinished)
    const lease = await locks.acquire('renewed')
    // Switching authentication off and on invalidates all tokens.
    await runAsRoot(etcd, 'auth disable')
    await etcd.etcdctl(['auth', 'enable'])
    await renewUntilSuccess(lease)
    await expectHandover(locks)
    await expectReleaseOnExit(url, onTestFinished)
    expect(filterFindings(await locks.admin.diagnose(), 'error')).toEqual([])
    const wrongPassword = connectLocks(url.replace('secret', 'mistyped'), onTestFinished)
    await expect(wrongPassword.acquire('x')).rejects.toMatchObject({ code: 'PERMISSION_DENIED' })
  })

  test('a wrong password and a missing permission are reported as PERMISSION_DENIED', async ({
    onTestFinished,
  }) => {
    const { etcd, host } = await startWithUsers(onTestFinished)
    const wrongPassword = connectLocks(`etcd://holdfast:mistyped@${host}`, onTestFinished)
    await expect(wrongPassword.acquire('x')).rejects.toMatchObject({ code: 'PERMISSION_DENIED' })
    await expect(wrongPassword.acquire('x')).rejects.not.toThrow(/mistyped/)
    await runAsRoot(etcd, 'user add other:secret')
    const other = connectLocks(`etcd://other:secret@${host}`, onTestFinished)
    await expect(other.acquire('x')).rejects.toMatchObject({ code: 'PERMISSION_DENIED' })
    expect(filterFindings(await other.admin.diagnose(), 'error')).toEqual([
      expect.stringContaining('permissions'),
    ])
  })

  test('a holder and a waiter log in again when their auth tokens expire', async ({
    onTestFinished,
  }) => {
    // A simple token would never expire, because etcd extends it with each request.
    const args = await createJwtArgs(onTestFinished, `${TOKEN_TTL_SECONDS}s`)
    const { etcd, host } = await startWithUsers(onTestFinished, args)
    const url = `etcd://holdfast:secret@${host}`
    const locks = connectLocks(url, onTestFinished)
    // On etcd, a waiter's lease is its claim timeout, and a slow machine can use up the default.
    const claimTimeoutMs = TOKEN_TTL_SECONDS * 1000
    const other = connectWithLongTimeout(url, { ...LONG_LEASE, claimTimeoutMs })
    onTestFinished(() => other.close())
    const lease = await locks.acquire('x')
    const waiting = other.acquire('x', { wait: '5m' })
    const queued = await vi.waitUntil(
      async () => (await locks.admin.inspect('x'))?.waiters[0],
      POLL_OPTIONS,
    )
    // A backend without a client does not poll, so its renewal is what meets the expired token.
    const backend = createBackendForUrl(url)
    onTestFinished(() => backend.close())
    const idleHolder = await enqueueRequest(backend, 'idle')
    const idleWaiter = await enqueueRequest(backend, 'idle')
    const renew = (request: LockRequest) => bindCommands(backend).renew(request, request.ttlMs)

    await waitForJwtExpiry(etcd)
    expect(await renew(idleHolder)).toMatchObject({ status: 'held' })
    await lease.renew()
    expect(lease.state, String(lease.signal.reason)).toBe('held')
    expect(await lease.release()).toBe('released')
    const next = await waiting
    expect(next.fencingToken).toBe(queued.fencingToken)

    await waitForJwtExpiry(etcd)
    expect(await renew(idleWaiter)).toMatchObject({ status: 'waiting' })
    await next.renew()
    expect(next.state, String(next.signal.reason)).toBe('held')
    expect(await next.release()).toBe('released')
    await expectHandover(locks)
  })

  test('a watch that is created after the auth token has expired still works', async ({
    onTestFinished,
  }) => {
    const { host } = await startWithUsers(onTestFinished, [`--auth-token-ttl=${TOKEN_TTL_SECONDS}`])
    const [backend, other] = [0, 1].map(() =>
      createBackendForUrl(`etcd://holdfast:secret@${host}`),
    ) as [Backend, Backend]
    for (const client of [backend, other]) onTestFinished(() => client.close())
    // The watch of this waiter keeps the stream open, with the auth token that it started with.
    await enqueueRequest(other, 'first')
    await enqueueRequest(backend, 'first')
    // Polling would extend a simple token. etcd looks for expired ones once a second.
    await sleep((TOKEN_TTL_SECONDS + 4) * 1000)
    const events = recordBackendEvents(backend)
    const holder = await enqueueRequest(other, 'second')
    await enqueueRequest(backend, 'second')
    await bindCommands(other).release(holder)
    await vi.waitUntil(
      () => events.some((event) => event.type === 'request-changed' && event.name === 'second'),
      POLL_OPTIONS,
    )
  })
})

/** Events that invalidate the auth token of a connected client. */
const TOKEN_INVALIDATIONS: readonly (readonly [
  what: string,
  jwt: boolean,
  end: (etcd: Etcd) => Promise<unknown>,
])[] = [
  [
    'an operator adds a role, which invalidates every JWT token',
    true,
    (etcd) => runAsRoot(etcd, 'role add any'),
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
    'authentication is disabled and enabled again',
    false,
    async (etcd) => {
      await runAsRoot(etcd, 'auth disable')
      await etcd.etcdctl(['auth', 'enable'])
    },
  ],
]

describe.concurrent('the auth token of a connected client is invalidated', () => {
  test.for(TOKEN_INVALIDATIONS)(
    '%s: the holder and the waiter log in again',
    async ([, usesJwt, invalidate], { onTestFinished }) => {
      const { etcd, host } = await startWithUsers(
        onTestFinished,
        usesJwt ? await createJwtArgs(onTestFinished) : [],
      )
      const url = `etcd://holdfast:secret@${host}`
      const [holder, waiter] = [
        connectLocks(url, onTestFinished),
        connectLocks(url, onTestFinished),
      ]
      const lease = await holder.acquire('x')
      const waiting = waiter.acquire('x')
      await vi.waitUntil(
        async () => (await holder.admin.inspect('x'))?.waiters.length === 1,
        POLL_OPTIONS,
      )
      await invalidate(etcd)
      await renewUntilSuccess(lease)
      expect(await lease.release()).toBe('released')
      const next = await waiting
      expect(next.fencingToken).toBeGreaterThan(lease.fencingToken)
      expect(await next.release()).toBe('released')
      await expectHandover(waiter)
    },
  )

  test('a client with a password works before authentication is enabled, and afterwards', async ({
    onTestFinished,
  }) => {
    const { etcd, host } = await startWithUsers(onTestFinished)
    await runAsRoot(etcd, 'auth disable')
    const locks = connectLocks(`etcd://holdfast:secret@${host}`, onTestFinished)
    const lease = await locks.acquire('x')
    await etcd.etcdctl(['auth', 'enable'])
    await renewUntilSuccess(lease)
    expect(await lease.release()).toBe('released')
    await expectHandover(locks)
  })

  test('a client with a password and a certificate logs in once authentication is enabled', async ({
    onTestFinished,
  }) => {
    const directory = mkdtempSync(join(tmpdir(), 'holdfast-etcd-enable-'))
    onTestFinished(() => rmSync(directory, { recursive: true, force: true }))
    await createCertificates(directory)
    const options = { certificates: directory, args: ['--bcrypt-cost=4'] }
    const etcd = await startEtcd(onTestFinished, 1, options)
    const [ca, cert, key] = ['ca.crt', 'client.crt', 'client.key'].map((name) =>
      join(directory, name),
    ) as [string, string, string]
    const query = new URLSearchParams({ ca, cert, key })
    const url = `etcds://holdfast:secret@127.0.0.1:${etcd.members[0]!.port}?${query}`
    const locks = connectLocks(url, onTestFinished)
    const lease = await locks.acquire('x', { wait: '1m' })
    await addUsers(etcd, ['--cacert', ca, '--cert', cert, '--key', key])
    await locks.run('y', { wait: '1m' }, () => {})
    expect(await lease.release()).toBe('released')
  })

  test('a client logs in again after the Raft log has started over, as in a restore', async ({
    onTestFinished,
  }) => {
    const { etcd, host } = await startWithUsers(onTestFinished)
    // A token names the Raft index of its login, which the new cluster must not reach.
    const root = new EtcdClient({ endpoints: etcd.endpoints, user: 'root', password: 'secret' })
    onTestFinished(() => root.close())
    await Promise.all(
      Array.from({ length: 300 }, () => root.call('Put', { key: Buffer.from('k') })),
    )
    // The default request timeout, because the client has to give up on a silent connection.
    const locks = connect(`etcd://holdfast:secret@${host}`, LONG_LEASE)
    onTestFinished(() => locks.close())
    await locks.run('before', { wait: '1m' }, () => {})
    await etcd.members[0]!.relaunchWithoutData()
    await etcd.waitUntilHealthy()
    await addUsers(etcd)
    expect(await locks.run('after', { wait: '1m' }, () => 'ran')).toBe('ran')
  })

  test('after a password change, a short wait reports it, and a long one succeeds once it is reverted', async ({
    onTestFinished,
  }) => {
    const { etcd, host } = await startWithUsers(onTestFinished)
    const locks = connectLocks(`etcd://holdfast:secret@${host}`, onTestFinished)
    const lease = await locks.acquire('x')
    await runAsRoot(etcd, 'user passwd holdfast --interactive=false', 'another')
    await expect(locks.acquire('y', { wait: '15s' })).rejects.toThrow('authentication failed')
    const waiting = locks.acquire('y', { wait: '5m' })
    await runAsRoot(etcd, 'user passwd holdfast --interactive=false', 'secret')
    expect(await (await waiting).release()).toBe('released')
    expect(await lease.release()).toBe('released')
  })
})

describe.concurrent('certificates', () => {
  test('the parameters that the TLS errors name make a certificate acceptable', async ({
    onTestFinished,
  }) => {
    const directory = mkdtempSync(join(tmpdir(), 'holdfast-etcd-name-'))
    onTestFinished(() => rmSync(directory, { recursive: true, force: true }))
    await createCertificates(directory, 'DNS:etcd.example')
    const etcd = await startEtcd(onTestFinished, 1, { certificates: directory })
    const file = (name: string): string => encodeURIComponent(join(directory, name))
    const url = `etcds://127.0.0.1:${etcd.members[0]!.port}?cert=${file('client.crt')}&key=${file('client.key')}`
    const lock = (query: string): Promise<void> =>
      connectLocks(url + query, onTestFinished).run('x', { wait: '1m' }, () => {})
    const ca = `&ca=${file('ca.crt')}`
    await expect(lock('')).rejects.toThrow('?sslmode=require')
    await lock('&sslmode=require')
    await expect(lock(ca)).rejects.toThrow('?servername=')
    await lock(`${ca}&servername=etcd.example`)
    await expect(lock(`${ca}&servername=other.example`)).rejects.toThrow('for another host')
    await expect(lock('&servername=etcd.example')).rejects.toThrow('not trusted')
  })

  test('a URL with a CA and a client certificate works', async ({ onTestFinished }) => {
    const directory = mkdtempSync(join(tmpdir(), 'holdfast-etcd-ways-'))
    onTestFinished(() => rmSync(directory, { recursive: true, force: true }))
    await createCertificates(directory)
    const etcd = await startEtcd(onTestFinished, 1, { certificates: directory })
    const host = etcd.endpoints[0]!.replace('https://', '')
    const file = (name: string): string => encodeURIComponent(join(directory, name))
    const url = `etcds://${host}?ca=${file('ca.crt')}&cert=${file('client.crt')}&key=${file('client.key')}`
    const locks = connectLocks(url, onTestFinished)
    const released = await vi.waitUntil(
      () =>
        locks.tryAcquire('y').then(
          (lease) => lease?.release(),
          () => undefined,
        ),
      POLL_OPTIONS,
    )
    expect(released).toBe('released')
    await expectHandover(locks)
    const withoutCertificate = connectLocks(`etcds://${host}?ca=${file('ca.crt')}`, onTestFinished)
    const refusal = {
      code: 'INVALID_CONFIG',
      message: expect.stringContaining('it may require a client certificate') as string,
    }
    await expect(withoutCertificate.acquire('x', { wait: 0 })).rejects.toMatchObject(refusal)
    const withDeadMember = connectLocks(`etcds://127.0.0.1:1,${host}`, onTestFinished)
    const transientError = {
      code: 'UNAVAILABLE',
      message: expect.stringContaining('ECONNREFUSED') as string,
    }
    await expect(withDeadMember.acquire('x', { wait: 0 })).rejects.toMatchObject(transientError)
    // From now on, the name in the certificate is the name of the user.
    const certificates = ['cacert=ca.crt', 'cert=client.crt', 'key=client.key'].map((arg) => {
      return `--${arg.replace('=', `=${directory}/`)}`
    })
    await addUsers(etcd, certificates)
    for (const line of ['user add client:other', 'user grant-role client holdfast'])
      await runAsRoot(etcd, `${certificates.join(' ')} ${line}`)
    await expectHandover(locks)
    await expectReleaseOnExit(url, onTestFinished)
  })
})

describe.concurrent('diagnose', () => {
  test('three members, of which one is down', async ({ onTestFinished }) => {
    const etcd = await startEtcd(onTestFinished, 3)
    const hosts = etcd.endpoints.map((endpoint) => endpoint.replace('http://', ''))
    const locks = connectLocks(`etcd://${hosts.join(',')}`, onTestFinished)
    expect(filterFindings(await locks.admin.diagnose(), 'ok')).toContain(
      'leader: this member has a leader',
    )
    await etcd.members[1]!.kill()
    // If that member was the leader, the others elect a new one soon.
    await vi.waitFor(
      async () => expect(filterFindings(await locks.admin.diagnose(), 'error')).toEqual([]),
      POLL_OPTIONS,
    )
  })

  test('one member, its version, and an exceeded quota', async ({ onTestFinished }) => {
    const etcd = await startEtcd(onTestFinished, 1, {
      args: ['--quota-backend-bytes', String(64 * 1024)],
    })
    const host = etcd.endpoints[0]!.replace('http://', '')
    const locks = connectLocks(`etcd://${host}`, onTestFinished)
    const { message } = (await locks.admin.diagnose()).find(({ check }) => check === 'version')!
    expect(message).toContain(`version ${versionOf(ETCD)}`)
    const held = await locks.acquire('held', { ttl: '8s' })
    await etcd.etcdctl(['put', 'filler', 'x'.repeat(100_000)]).catch(() => {})
    await expect(locks.acquire('new', { wait: '5s' })).rejects.toMatchObject({ code: 'STORE_FULL' })
    expect(filterFindings(await locks.admin.diagnose(), 'error').join('\n')).toContain('NOSPACE')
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
  const learnerOnly = connect(learner.endpoint.replace('http:', 'etcd:'), LONG_TIMEOUT)
  onTestFinished(() => learnerOnly.close())
  expect(await learnerOnly.admin.diagnose()).toContainEqual(
    expect.objectContaining({ message: expect.stringContaining('add the voting members') }),
  )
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
    const reason = expect.stringContaining('2 different clusters') as string
    await expect(locks.acquire('x', { wait: '1m' })).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: reason,
    })
    expect(await locks.admin.diagnose()).toContainEqual({
      severity: 'error',
      check: 'setup',
      message: reason,
    })
  },
)

test('a write that is dropped during a leader transfer is retried', () => {
  expect(
    toEtcdBackendError(grpcStatusToError(GRPC_STATUS.unknown, 'raft proposal dropped')).code,
  ).toBe('UNAVAILABLE')
})
