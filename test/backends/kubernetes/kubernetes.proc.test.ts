/** `holdfast/kubernetes` on a real API server, which is slow to start, so all tests share one. */

import { spawn } from 'node:child_process'
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { once } from 'node:events'
import { copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { type ClientRequest, createServer } from 'node:http'
import { request as requestTls } from 'node:https'
import { createRequire } from 'node:module'
import { type AddressInfo, connect as connectTcp } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import type * as Client from '@kubernetes/client-node'
import { afterAll, beforeAll, describe, expect, test, type TestContext, vi } from 'vitest'
import { cleanUpNextPage, startsCleanup } from '../../../src/backends/kubernetes/cleanup.ts'
import { ApiClient } from '../../../src/backends/kubernetes/connection.ts'
import { Credentials } from '../../../src/backends/kubernetes/credentials.ts'
import {
  DELETE_AT,
  getDocumentName,
  type Lease,
  toLeaseName,
} from '../../../src/backends/kubernetes/lease.ts'
import { createKubernetesStore } from '../../../src/backends/kubernetes/store.ts'
import { connect, type Locks } from '../../../src/entry-points/kubernetes.ts'
import { createBackend, type Store } from '../../../src/entry-points/store.ts'
import { readSnippet } from '../../../tools/docs/pages.ts'
import {
  createRealTimeFixture,
  describeConformance,
} from '../../harness/helpers/conformance/suite.ts'
import { requireNamespaces } from '../../harness/helpers/namespaces.ts'
import { expectToSurviveSlowServer } from '../../harness/helpers/slow-server.ts'
import {
  expectStoreMatchesMap,
  type StoreUnderTest,
} from '../../harness/helpers/store-reference.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import {
  type KubernetesAccount,
  KubernetesServer,
  LEASE_VERBS,
} from '../../harness/servers/kubernetes.ts'

type Account = Pick<KubernetesAccount, 'namespace' | 'token'>

const DAY_SECONDS = 86_400
const SERVICE_ACCOUNT_DIRECTORY = '/var/run/secrets/kubernetes.io/serviceaccount'

const isMissing = KubernetesServer.isMissing()
let driver: typeof Client
let server: KubernetesServer
let shared: KubernetesAccount
beforeAll(async () => {
  if (isMissing) return
  driver = await import('@kubernetes/client-node')
  server = await KubernetesServer.start()
  shared = await server.createAccount()
})
afterAll(() => server?.end())

describe.skipIf(isMissing).concurrent('kubernetes', () => {
  describe('in a pod', () => {
    test('the documented Role and examples work, and a holder survives the rotation of its token', async (context) => {
      requireNamespaces(context.skip, ['-rm'])
      const namespace = await server.createNamespace()
      const account = await applyDocumentedManifests({ pod: namespace, locks: namespace })
      const secrets = `/api/v1/namespaces/${namespace}/secrets`
      await server.admin('POST', secrets, { metadata: { name: 'first' } })
      const token = await server.createToken(account, 'first')
      const directory = createDirectory(context)
      copyFileSync(server.caFile, join(directory, 'ca.crt'))
      writeFileSync(join(directory, 'namespace'), namespace)
      writeFileSync(join(directory, 'token'), token)
      const examples = ['kubernetes-in-pod', 'kubernetes-kubeconfig'].map((id, index) =>
        writeExample(directory, index, readSnippet(id)),
      )
      // The program does not close its client, which must not keep the process alive.
      const pod = startPod(
        context,
        directory,
        `${examples.map((file) => `await import(${JSON.stringify(file)})`).join('\n')}
          const { connect } = await import('holdfast/kubernetes')
          const locks = connect('kubernetes://')
          const lease = await locks.acquire('a', { ttl: '1h' })
          console.log(JSON.stringify(await locks.admin.diagnose()))
          await new Promise((resolve) => process.stdin.resume().on('end', resolve))
          console.log(await lease.release())`,
      )
      expect(await pod.readLine()).toMatch(/^sending with fencing token \d+$/)
      const diagnostics = await pod.readLine()
      expect(diagnostics).toContain(namespace)
      expect(diagnostics).not.toMatch(/"error"|may not/)

      writeFileSync(join(directory, 'token'), account.token)
      await server.admin('DELETE', `${secrets}/first`)
      const getStatus = async () =>
        (await server.request('GET', getLeasesPath(account), undefined, token)).status
      await context.expect.poll(getStatus, { interval: 500 }).toBe(401)
      pod.child.stdin.end()
      expect(await pod.readLine()).toBe('released')
      expect(await pod.exited).toEqual([0, null])
    })
  })

  test('concurrent writes store the same as those writes one by one', async (context) => {
    const account = await server.createAccount()
    const dump: StoreUnderTest['dump'] = async (prefix) =>
      (await listLeases(account))
        .filter((lease) => getDocumentName(lease)?.startsWith(prefix))
        .map(({ metadata: { annotations = {}, labels = {} } }) => ({
          name: annotations['holdfast/name']!,
          version: annotations['holdfast/version']!,
          value: annotations['holdfast/value']!,
          summary: annotations['holdfast/summary']!,
          expiresAt: 1000 * (Number(labels[DELETE_AT]) - DAY_SECONDS),
        }))
    const store = openStore(context, account)
    await expectStoreMatchesMap({ store, dump }, { nameCount: 7, runs: 2 })
  })

  test('a new client gets past a lost server behind a load balancer', async (context) => {
    const lost = await TcpProxy.start(server.port)
    const balancer = await TcpProxy.start(lost.port)
    const api = new ApiClient(new Credentials({ config: loadConfig(shared, balancer.port) }))
    context.onTestFinished(async () => {
      api.close()
      await Promise.all([balancer.end(), lost.end()])
    })
    const stalled = lost.stall(/./, 'up')
    const reply = api.call({ verb: 'get', path: '/version' })
    await stalled
    balancer.redirectNew(server.port)
    expect(await reply).toMatchObject({ isOk: true })
  })

  describe('permissions', () => {
    test.for(['get', 'create', 'update', 'list'])(
      'without %s, the error names the verb, and adding it helps',
      async (verb, context) => {
        const account = await createAccountWithout(verb)
        const locks = open(context, loadConfig(account))
        const use = async (name: string): Promise<unknown> => {
          // The second permit needs an update.
          const semaphore = locks.semaphore(name, 2)
          await semaphore.acquire()
          await semaphore.acquire()
          return Array.fromAsync(locks.admin.list())
        }
        await expect(use('a')).rejects.toMatchObject({
          code: 'PERMISSION_DENIED',
          message: expect.stringContaining(`add the verb "${verb}"`),
        })
        await grantAllVerbs(account, verb)
        await use('b')
      },
    )

    test.for(['watch', 'list', 'delete'])(
      'without %s, a lock is handed over, and doctor warns until the verb is added',
      async (verb, context) => {
        const account = await createAccountWithout(verb)
        const config = loadConfig(account)
        const store = createKubernetesStore({ config })
        const locks = open(context, createBackend(store))
        const name = findNameThatStartsCleanup()
        const holder = await open(context, config).acquire(name)
        const waiting = locks.acquire(name)
        await waitForWaiter(locks, name)
        await holder.release()
        await waiting
        const findWarning = async () =>
          (await locks.admin.diagnose()).find(({ check }) => check === verb)
        expect(await findWarning()).toMatchObject({
          severity: 'warning',
          message: expect.stringContaining(`add the verb "${verb}"`),
        })
        await grantAllVerbs(account, verb)
        expect(await findWarning()).toBeUndefined()
      },
    )

    test.for([
      ['get', /remove any resourceNames/],
      ['delete', /without resourceNames/],
    ] as const)(
      'if resourceNames limit %s, the advice to remove them helps',
      async ([verb, advice], context) => {
        const account = await server.createAccount()
        const roles = `/apis/rbac.authorization.k8s.io/v1/namespaces/${account.namespace}/roles`
        const leases = { apiGroups: ['coordination.k8s.io'], resources: ['leases'] }
        const rules = [
          { ...leases, verbs: LEASE_VERBS.filter((each) => each !== verb) },
          { ...leases, verbs: LEASE_VERBS, resourceNames: ['a'] },
        ]
        await server.admin('PATCH', `${roles}/${account.name}`, { rules })
        await waitUntil(async () => !(await server.isAllowed(account, verb)))
        const locks = open(context, loadConfig(account))
        const diagnoseUnderLock = () =>
          locks.run('a', async () => JSON.stringify(await locks.admin.diagnose()))
        expect(await diagnoseUnderLock().catch(String)).toMatch(advice)
        await grantAllVerbs(account, verb)
        expect(await diagnoseUnderLock()).not.toMatch(advice)
      },
    )

    test('a request without credentials is denied, and no Role is blamed', async (context) => {
      const config = loadConfig(shared)
      config.users = [{ name: 'test' }]
      await expect(open(context, config).acquire('a')).rejects.toMatchObject({
        code: 'PERMISSION_DENIED',
        message: expect.stringMatching(/^(?!.*Role).*"system:anonymous"/),
      })
    })

    test('an invalid token is denied, and the error does not contain it', async (context) => {
      const locks = open(context, loadConfig({ ...shared, token: 'SECRET' }))
      await expect(locks.acquire('a')).rejects.toMatchObject({
        code: 'PERMISSION_DENIED',
        message: expect.stringMatching(/^(?!.*SECRET).*renew the credentials/),
      })
    })
  })

  describe('limits of the server', () => {
    test('a missing or terminating namespace is a configuration error', async (context) => {
      const locks = open(context, loadConfig({ namespace: 'late', token: server.adminToken }))
      const error = { code: 'INVALID_CONFIG', message: expect.stringMatching(/create the namesp/) }
      await expect(locks.acquire('a')).rejects.toMatchObject(error)
      await server.admin('POST', '/api/v1/namespaces', { metadata: { name: 'late' } })
      await locks.run('a', () => {})
      await server.admin('DELETE', '/api/v1/namespaces/late')
      let count = 0
      const run = () => locks.run(`b${(count += 1)}`, () => {}).catch((cause: unknown) => cause)
      await context.expect.poll(run).toMatchObject(error)
    })

    test('a ResourceQuota is STORE_FULL until it is raised', async (context) => {
      const account = await server.createAccount()
      const quotas = `/api/v1/namespaces/${account.namespace}/resourcequotas`
      const resource = 'count/leases.coordination.k8s.io'
      await server.admin('POST', quotas, {
        metadata: { name: 'q' },
        spec: { hard: { [resource]: 0 } },
      })
      // The status is what counts. In a cluster, a controller copies it from the spec.
      const setLimit = (limit: number) =>
        server.admin('PATCH', `${quotas}/q/status`, {
          status: { hard: { [resource]: limit }, used: { [resource]: 0 } },
        })
      await setLimit(0)
      const store = openStore(context, account)
      let count = 0
      const create = () => write(store, `a${(count += 1)}`).catch((cause: unknown) => cause)
      await context.expect.poll(create).toMatchObject({
        code: 'STORE_FULL',
        message: expect.stringContaining('raise the ResourceQuota'),
      })
      await setLimit(100)
      await context.expect.poll(create).toBe(true)
    })

    test('a ResourceQuota whose usage is not counted yet is UNAVAILABLE', async (context) => {
      const account = await server.createAccount()
      const quotas = `/api/v1/namespaces/${account.namespace}/resourcequotas`
      const hard = { 'count/leases.coordination.k8s.io': 10_000 }
      await server.admin('POST', quotas, { metadata: { name: 'q' }, spec: { hard } })
      await server.admin('PATCH', `${quotas}/q/status`, { status: { hard } })
      const store = openStore(context, account)
      let count = 0
      const create = () => write(store, `a${(count += 1)}`).catch((cause: Error) => cause)
      const error = await waitUntil(async () => {
        const outcome = await create()
        return outcome !== true && outcome
      })
      expect(error).toMatchObject({
        code: 'UNAVAILABLE',
        message: expect.stringContaining('status unknown for quota'),
      })
    })

    test('a document above 256 kB is STORE_FULL, and the error does not quote it', async (context) => {
      const store = openStore(context, shared)
      await expect(write(store, 'large', 'SECRET'.repeat(45_000))).rejects.toMatchObject({
        code: 'STORE_FULL',
        message: expect.stringMatching(/^(?!.*SECRET).*use fewer waiters/),
      })
      expect(await write(store, 'large', 'x'.repeat(250_000))).toBe(true)
    })

    test('a foreign Lease with the name of a lock is an error, and stays as it is', async (context) => {
      const account = await server.createAccount()
      const locks = open(context, loadConfig(account))
      // The second is what a hash collision would look like.
      for (const [name, annotations] of Object.entries({ a: {}, b: { 'holdfast/name': 'c' } })) {
        const metadata = {
          name: toLeaseName(`lock:${name}`),
          annotations,
          labels: { [DELETE_AT]: '1' },
        }
        await server.admin('POST', getLeasesPath(account), {
          metadata,
          spec: { holderIdentity: 'go' },
        })
      }
      const before = await listLeases(account)
      for (const name of ['a', 'b'])
        await expect(locks.acquire(name)).rejects.toMatchObject({
          code: 'STORE_CORRUPT',
          message: expect.stringContaining('use another lock name'),
        })
      await cleanUp(context, account)
      expect(await listLeases(account)).toEqual(expect.arrayContaining(before))
      await locks.run('d', () => {})
    })

    test('lists more locks than fit on a page, without idle ones', async (context) => {
      const account = await server.createAccount()
      const store = openStore(context, account)
      const names = Array.from({ length: 260 }, (_, index) => `a:${1000 + index}`)
      await write(store, 'a:idle')
      await age(account, 100)
      await Promise.all([...names, 'b:1'].map((name) => write(store, name, '', 3_600_000)))
      const pages = await Array.fromAsync(store.list!('a:'))
      expect(pages[0]!.length).toBeLessThan(names.length)
      expect(pages.flat().sort()).toEqual(names)
    })
  })

  describe('cleanup', () => {
    test('a short-lived client deletes a Lease only a day after its expiry, and tokens still increase', async (context) => {
      const account = await server.createAccount()
      const locks = open(context, loadConfig(account))
      const before = await locks.run('idle', (lease) => lease.fencingToken)
      await locks.acquire('detached', { detached: true, ttl: '30d' })
      let count = 0
      const findRemainingAfter = async (seconds: number): Promise<string[]> => {
        await age(account, seconds)
        const shortLived = connect(loadConfig(account))
        await shortLived.run(findNameThatStartsCleanup(`run${(count += 1)}-`), () => {})
        await shortLived.close()
        return (await listNames(account)).filter((name) => /idle|detached/.test(name))
      }
      expect(await findRemainingAfter(DAY_SECONDS - 600)).toEqual(['lock:detached', 'lock:idle'])
      await context.expect.poll(() => findRemainingAfter(1200)).toEqual(['lock:detached'])
      // A day is simulated, but the server's clock must really pass the last token.
      await context.expect.poll(() => Date.now()).toBeGreaterThan(Number(before / 1000n) + 2000)
      expect(await locks.run('idle', (lease) => lease.fencingToken)).toBeGreaterThan(before)
      expect(await findRemainingAfter(29.5 * DAY_SECONDS)).toEqual(['lock:detached'])
      await context.expect.poll(() => findRemainingAfter(DAY_SECONDS)).toEqual([])
    })

    test.for(['updated', 'deleted and created'])(
      'spares a Lease that a grant has %s since the list',
      async (change, context) => {
        const account = await server.createAccount()
        const locks = open(context, loadConfig(account))
        await locks.run('a', () => {})
        await age(account, 2 * DAY_SECONDS)
        await cleanUp(context, account, async () => {
          if (change !== 'updated')
            await server.admin('DELETE', `${getLeasesPath(account)}/${toLeaseName('lock:a')}`)
          await locks.acquire('a')
        })
        expect(await open(context, loadConfig(account)).tryAcquire('a')).toBeUndefined()
      },
    )

    test('a write that was prepared before a deletion does not bring the Lease back', async (context) => {
      const account = await server.createAccount()
      const store = openStore(context, account)
      await write(store, 'a')
      await age(account, 2 * DAY_SECONDS)
      const { version: expectedVersion } = await store.read('a')
      await cleanUp(context, account)
      const request = { name: 'a', expectedVersion, version: 'v', value: '', summary: '', ttlMs: 0 }
      expect(await store.compareAndSet({ ...request, deleteAt: 0 })).toBe(false)
      expect(await listNames(account)).not.toContain('a')
    })
  })

  describe('connections', () => {
    test('a lock takes four requests, and a renewal two', async (context) => {
      const account = await server.createAccount()
      const locks = open(context, loadConfig(account))
      // A new client repeats its first read if that is slow.
      await locks.admin.inspect('another')
      const methods = recordMethods(context, account)
      const lease = await locks.acquire('a', { ttl: '1h' })
      await lease.renew()
      await lease.release()
      expect(methods).toEqual(['GET', 'POST', 'GET', 'PUT', 'GET', 'PUT'])
    })

    test('a watch reports changes, and resumes after its connection was reset', async (context) => {
      const proxy = await TcpProxy.start(server.port)
      context.onTestFinished(() => proxy.end())
      const store = createKubernetesStore({ config: loadConfig(shared, proxy.port) })
      context.onTestFinished(() => store.close!())
      const writer = openStore(context, shared)
      const summaries: unknown[] = []
      context.onTestFinished(store.watch!('watched', (summary) => summaries.push(summary)))
      for (const summary of ['first', 'second']) {
        await write(writer, 'watched', summary)
        await context.expect.poll(() => summaries).toContain(summary)
        proxy.reset()
      }
    })

    test('a damaged line of a watch causes a poll, and the watch continues', async (context) => {
      const damaged = ['', '{', 'null', '{}', '{"type":"ERROR","object":{}}']
      const lines = [...damaged, '{"type":"DELETED"}', '']
      const proxy = createServer((_, response) => void response.write(lines.join('\n')))
      const store = await openStoreBehind(context, proxy)
      const summaries: unknown[] = []
      context.onTestFinished(store.watch!('a', (summary) => summaries.push(summary)))
      await context.expect.poll(() => summaries.length).toBeGreaterThan(damaged.length)
      expect(summaries).toEqual([...damaged.map(() => undefined), ''])
    })

    test('doctor names a slow admission webhook, until that excludes the locks', async (context) => {
      const account = await server.createAccount()
      const silent = await TcpProxy.start(server.port)
      context.onTestFinished(() => silent.end())
      silent.blackhole()
      const path = '/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations'
      const webhook = {
        name: 'policy.example.com',
        admissionReviewVersions: ['v1'],
        sideEffects: 'None',
        failurePolicy: 'Ignore',
        clientConfig: { url: `https://127.0.0.1:${silent.port}/` },
        namespaceSelector: { matchLabels: { 'kubernetes.io/metadata.name': account.namespace } },
        rules: [{ apiGroups: ['*'], apiVersions: ['*'], resources: ['leases'], operations: ['*'] }],
      }
      await server.admin('POST', path, { metadata: { name: 'slow' }, webhooks: [webhook] })
      const locks = open(context, loadConfig(account))
      const diagnose = () => locks.admin.diagnose().then(JSON.stringify, String)
      const advice = await waitUntil(async () =>
        /admission webhook.*matchConditions: `(.+?)`/.exec(await diagnose()),
      )

      const webhooks = [{ ...webhook, matchConditions: [{ name: 'locks', expression: advice[1] }] }]
      await server.admin('PATCH', `${path}/slow`, { webhooks })
      await locks.run('a', { wait: '1m' }, () => {})
    })

    test('a holder and a waiter recover from silently dropped connections', async (context) => {
      const proxy = await TcpProxy.start(server.port)
      context.onTestFinished(() => proxy.end())
      const [first, second] = [1, 2].map(() => open(context, loadConfig(shared, proxy.port)))
      const holder = await first!.acquire('dropped')
      const waiting = second!.acquire('dropped')
      await waitForWaiter(second!, 'dropped')
      proxy.blackholeOpen()
      await holder.release()
      await waiting
    })

    test('a call, a try and a held lease survive replies of 2 s', (context) =>
      expectToSurviveSlowServer(server.port, (port) => open(context, loadConfig(shared, port))))

    test('a request that the client gives up on is reported as a timeout', async (context) => {
      const proxy = await TcpProxy.start(server.port)
      context.onTestFinished(() => proxy.end())
      proxy.blackhole()
      await expect(
        open(context, loadConfig(shared, proxy.port)).acquire('a'),
      ).rejects.toMatchObject({
        code: 'UNAVAILABLE',
        message: expect.stringMatching(/did not (?:reply|respond)/),
      })
    })

    test('a reply that stalls after its headers is reported as a timeout', async (context) => {
      const proxy = createServer((_, response) => void response.write('{'))
      const config = loadConfig(shared)
      Object.assign(config.clusters[0]!, {
        server: await listen(context, proxy),
        skipTLSVerify: true,
      })
      const store = createKubernetesStore({ config })
      const resetAfterHeaders = (message: unknown): void => {
        const { request } = message as { request: ClientRequest }
        if (request.path.endsWith(toLeaseName('stalled'))) setImmediate(() => store.reconnect!())
      }
      subscribe('http.client.response.finish', resetAfterHeaders)
      context.onTestFinished(
        () => void unsubscribe('http.client.response.finish', resetAfterHeaders),
      )
      await expect(store.read('stalled')).rejects.toThrow('the server did not reply')
    })

    test('a denial by an admission plugin that is not ready is UNAVAILABLE', async (context) => {
      const message = 'leases.coordination.k8s.io "a" is forbidden: not yet ready to handle request'
      const proxy = createServer((request, response) => {
        const status = request.url === '/readyz' ? 200 : 403
        response.writeHead(status).end(JSON.stringify({ reason: 'Forbidden', message }))
      })
      const config = loadConfig(shared)
      Object.assign(config.clusters[0]!, {
        server: await listen(context, proxy),
        skipTLSVerify: true,
      })
      const store = createKubernetesStore({ config })
      context.onTestFinished(() => store.close!())
      await expect(write(store, 'a')).rejects.toMatchObject({ code: 'UNAVAILABLE' })
    })

    test.for([
      { status: 502, readyz: 502, code: 'UNAVAILABLE', reply: 'replied 502' },
      { status: 403, readyz: 500, code: 'UNAVAILABLE', reply: 'is not ready, and replied 403' },
      { status: 403, readyz: 200, code: 'PERMISSION_DENIED', reply: 'replied 403' },
      { status: 400, readyz: 200, code: 'UNKNOWN', reply: 'replied 400' },
    ])('a proxy that $reply gets no guess', async ({ status, readyz, code, reply }, context) => {
      const proxy = createServer((request, response) => {
        response.writeHead(request.url === '/readyz' ? readyz : status).end('No route')
      })
      const config = loadConfig(shared)
      const url = await listen(context, proxy)
      Object.assign(config.clusters[0]!, { server: url, skipTLSVerify: true })
      const store = createKubernetesStore({ config })
      context.onTestFinished(() => store.close!())
      await expect(store.read('a')).rejects.toMatchObject({
        code,
        message: `kubernetes: ${url} ${reply} No route`,
      })
    })

    test("uses the kubeconfig's proxy, and runs its credential plugin once", async (context) => {
      const proxyUrl = await startTunnel(context)
      const log = join(createDirectory(context), 'runs')
      const credential = JSON.stringify({ status: { token: shared.token } })
      const exec = { command: 'sh', args: ['-c', `echo run >> ${log}; echo '${credential}'`] }
      // Nothing listens on port 1.
      const config = loadConfig(shared, 1)
      Object.assign(config.clusters[0]!, { proxyUrl })
      config.users = [{ name: 'test', exec }]
      const locks = open(context, config)
      await Promise.all(['x', 'y', 'z'].map((name) => locks.run(`proxied-${name}`, () => {})))
      expect(readFileSync(log, 'utf8')).toBe('run\n')
    })

    test.for([
      ['a 429', 429],
      ['a 403 of a server that is not ready', 403],
    ] as const)('retries after %s, through a plain HTTP proxy', async ([, status], context) => {
      let createCount = 0
      const proxy = createServer((request, response) => {
        if (request.url === '/readyz') return void response.writeHead(500).end()
        if (request.method === 'POST' && (createCount += 1) <= 2)
          return void response.writeHead(status, { 'retry-after': '1' }).end('Try again')
        const { method, headers, url: path } = request
        const options = { method, headers, path, ca: readFileSync(server.caFile) }
        const upstream = requestTls(`https://127.0.0.1:${server.port}`, options, (reply) =>
          reply.pipe(response.writeHead(reply.statusCode!, reply.headers)),
        )
        request.pipe(upstream.on('error', () => response.destroy()))
      })
      const config = loadConfig(shared)
      Object.assign(config.clusters[0]!, {
        server: await listen(context, proxy),
        skipTLSVerify: true,
      })
      // Without `wait`, the call gives up after 5 s, of which `Retry-After` alone takes 2 s.
      await open(context, config).run(`rejected-${status}`, { wait: '1m' }, () => {})
      expect(createCount).toBeGreaterThan(2)
    })

    test('rejects a server that the kubeconfig does not trust, until it does', async (context) => {
      const config = loadConfig(shared)
      Object.assign(config.clusters[0]!, { caFile: undefined })
      const locks = open(context, config)
      await expect(locks.acquire('untrusted')).rejects.toMatchObject({
        code: 'INVALID_CONFIG',
        message: expect.stringContaining('correct the certificate-authority'),
      })
      Object.assign(config.clusters[0]!, { caFile: server.caFile })
      await locks.run('untrusted', () => {})
    })

    test('does not follow a KubeConfig to another cluster', async (context) => {
      const config = loadConfig(shared)
      const locks = open(context, config)
      await locks.run('moved', () => {})
      Object.assign(config.clusters[0]!, { server: 'https://127.0.0.1:1' })
      await expect(locks.acquire('moved')).rejects.toThrow('no longer selects')
    })
  })

  describeConformance('conformance', () => {
    const config = loadConfig(shared)
    return createRealTimeFixture(() => createBackend(createKubernetesStore({ config })))
  })
})

describe.skipIf(isMissing)('kubernetes, one test at a time', () => {
  test("the URL's namespace overrides that of the kubeconfig", async (context) => {
    vi.stubEnv('KUBECONFIG', server.writeKubeconfig({ ...shared, token: server.adminToken }))
    context.onTestFinished(() => void vi.unstubAllEnvs())
    const namespace = await server.createNamespace()
    await open(context, 'kubernetes://').run('by-context', () => {})
    await open(context, `kubernetes://${namespace}`).run('by-url', () => {})
    expect(await listNames(shared)).toContain('lock:by-context')
    expect(await listNames({ namespace })).toContain('lock:by-url')
  })

  test('the documented manifest lets a pod lock in another namespace', async (context) => {
    const [pod, locks] = await Promise.all([server.createNamespace(), server.createNamespace()])
    const account = await applyDocumentedManifests({ pod, locks })
    vi.stubEnv('KUBECONFIG', server.writeKubeconfig(account))
    context.onTestFinished(() => void vi.unstubAllEnvs())
    await open(context, `kubernetes://${locks}`).run('a', () => {})
    expect(await listNames({ namespace: locks })).toContain('lock:a')
  })

  test('doctor warns of a kubeconfig that accepts any certificate, until it verifies', async (context) => {
    const findWarning = async (skipTLSVerify: boolean) => {
      const config = loadConfig(shared)
      Object.assign(config.clusters[0]!, { skipTLSVerify })
      const diagnostics = await open(context, config).admin.diagnose()
      return diagnostics.find(({ check }) => check === 'certificate')
    }
    expect(await findWarning(true)).toMatchObject({ severity: 'warning' })
    expect(await findWarning(false)).toBeUndefined()
  })

  test.for(['directly', 'through a proxy'])(
    'only the kubeconfig can turn off the verification of a server that is reached %s',
    async (route, context) => {
      vi.stubEnv('NODE_TLS_REJECT_UNAUTHORIZED', '0')
      context.onTestFinished(() => void vi.unstubAllEnvs())
      const proxyUrl = route === 'directly' ? undefined : await startTunnel(context)
      const lock = (skipTLSVerify: boolean) => {
        const config = loadConfig(shared)
        Object.assign(config.clusters[0]!, { caFile: undefined, proxyUrl, skipTLSVerify })
        return open(context, config).run('unverified', () => 'ran')
      }
      await expect(lock(false)).rejects.toThrow('correct the certificate-authority')
      expect(await lock(true)).toBe('ran')
    },
  )

  test('a holder, a waiter and the cleanup continue after a restart of the API server', async (context) => {
    const account = await server.createAccount()
    const [first, second] = [1, 2].map(() => open(context, loadConfig(account)))
    const holder = await first!.acquire('a')
    const waiting = second!.acquire('a')
    await waitForWaiter(second!, 'a')

    const crowded = await server.createAccount()
    const create = (name: string) => {
      const labels = { [DELETE_AT]: '1' }
      const metadata = { name: toLeaseName(name), labels, annotations: { 'holdfast/name': name } }
      return server.admin('POST', getLeasesPath(crowded), { metadata })
    }
    for (let index = 0; index < 70; index += 1) await create(`old:${index}`)
    await cleanUp(context, crowded)
    expect(await listNames(crowded)).toHaveLength(70 - 64 + 1)
    // A compaction makes the cursor expire.
    const { metadata } = (await create('old:last')) as Lease
    await server.etcd.etcdctl(['compact', metadata.resourceVersion])
    await server.admin('DELETE', `${getLeasesPath(crowded)}/${metadata.name}`)

    await server.kill()
    const launched = server.launch()
    // A server that is not ready yet denies requests, which must not look permanent.
    const store = openStore(context, account)
    const codes = new Set<unknown>()
    const read = () =>
      store.read('a').catch((error: { code: string }) => void codes.add(error.code))
    await context.expect.poll(read, { interval: 10, timeout: 90_000 }).toBeDefined()
    expect([...codes]).toEqual(['UNAVAILABLE'])
    await launched

    await holder.renew()
    expect(await holder.release()).toBe('released')
    expect((await waiting).fencingToken).toBeGreaterThan(holder.fencingToken)
    await cleanUp(context, crowded)
    expect(await listNames(crowded)).toEqual(['cleanup:'])
  })
})

function loadConfig(account: Account, port = server.port): Client.KubeConfig {
  const config = new driver.KubeConfig()
  config.loadFromFile(server.writeKubeconfig(account, { port }))
  return config
}

function open(context: TestContext, target: Parameters<typeof connect>[0] & {}): Locks {
  const locks = connect(target, { ttl: '5m', logger: { warn() {}, debug() {} } })
  context.onTestFinished(() => locks.close())
  return locks
}

function openStore(context: TestContext, account: Account): Store {
  const store = createKubernetesStore({ config: loadConfig(account) })
  context.onTestFinished(() => store.close!())
  return store
}

/** Opens a store whose requests are answered by a faulty proxy. */
async function openStoreBehind(
  context: TestContext,
  proxy: ReturnType<typeof createServer>,
): Promise<Store> {
  const config = loadConfig(shared)
  Object.assign(config.clusters[0]!, { server: await listen(context, proxy), skipTLSVerify: true })
  const store = createKubernetesStore({ config })
  context.onTestFinished(() => store.close!())
  return store
}

async function write(store: Store, name: string, value = '', ttlMs = 0): Promise<boolean> {
  const { version: expectedVersion, nowMs } = await store.read(name)
  const deleteAt = nowMs + ttlMs + 1000 * DAY_SECONDS
  const summary = value.slice(0, 10)
  return store.compareAndSet({
    name,
    expectedVersion,
    version: 'v',
    value,
    summary,
    ttlMs,
    deleteAt,
  })
}

function waitUntil<T>(isReached: () => Promise<T>) {
  return vi.waitUntil(isReached, { timeout: 30_000 })
}

async function waitForWaiter(locks: Locks, name: string): Promise<void> {
  await waitUntil(async () => (await locks.admin.inspect(name))?.waiters.length === 1)
}

function getLeasesPath({ namespace }: Pick<Account, 'namespace'>): string {
  return `/apis/coordination.k8s.io/v1/namespaces/${namespace}/leases`
}

async function listLeases(account: Pick<Account, 'namespace'>): Promise<Lease[]> {
  return (await server.admin<{ items: Lease[] }>('GET', getLeasesPath(account))).items
}

async function listNames(account: Pick<Account, 'namespace'>): Promise<string[]> {
  return (await listLeases(account)).flatMap((lease) => getDocumentName(lease) ?? []).sort()
}

/** Makes the namespace's Leases look to the cleanup as if they had been written earlier. */
async function age(account: Account, seconds: number): Promise<void> {
  for (const { metadata } of await listLeases(account)) {
    const labels = { [DELETE_AT]: `${Number(metadata.labels?.[DELETE_AT]) - seconds}` }
    await server.admin('PATCH', `${getLeasesPath(account)}/${metadata.name}`, {
      metadata: { labels },
    })
  }
}

/** Cleans up one page. `afterList` runs between the list and the deletions. */
async function cleanUp(context: TestContext, account: Account, afterList = async () => {}) {
  const api = new ApiClient(new Credentials({ config: loadConfig(account) }))
  context.onTestFinished(() => api.close())
  const store = openStore(context, account)
  await cleanUpNextPage(api, {
    ...store,
    compareAndSet: (request) => afterList().then(() => store.compareAndSet(request)),
  })
}

function findNameThatStartsCleanup(prefix = 'a'): string {
  for (let index = 0; ; index += 1)
    if (startsCleanup(toLeaseName(`lock:${prefix}${index}`))) return `${prefix}${index}`
}

function createAccountWithout(verb: string): Promise<KubernetesAccount> {
  return server.createAccount({ verbs: LEASE_VERBS.filter((each) => each !== verb) })
}

async function grantAllVerbs(account: KubernetesAccount, missingVerb: string): Promise<void> {
  const roles = `/apis/rbac.authorization.k8s.io/v1/namespaces/${account.namespace}/roles`
  const rules = [{ apiGroups: ['coordination.k8s.io'], resources: ['leases'], verbs: LEASE_VERBS }]
  await server.admin('PATCH', `${roles}/${account.name}`, { rules })
  await waitUntil(() => server.isAllowed(account, missingVerb))
}

/** Fills in the namespaces as the manifest's comments say, and returns the pod's account. */
async function applyDocumentedManifests(
  namespaces: Readonly<Record<'pod' | 'locks', string>>,
): Promise<KubernetesAccount> {
  const yaml = readSnippet('kubernetes-role').replaceAll(
    /\S+ # of the (pod|locks)$/gm,
    (_, owner: 'pod' | 'locks') => namespaces[owner],
  )
  for (const manifest of driver.loadAllYaml(yaml) as Client.KubernetesObject[]) {
    const { apiVersion, kind = '', metadata } = manifest
    const group = apiVersion === 'v1' ? '/api/v1' : `/apis/${apiVersion}`
    const path = `${group}/namespaces/${metadata?.namespace}/${kind.toLowerCase()}s`
    await server.admin('POST', `${path}?fieldValidation=Strict`, manifest)
  }
  const identity = { namespace: namespaces.pod, name: 'shop' }
  const account = { ...identity, token: await server.createToken(identity) }
  await waitUntil(() => server.isAllowed({ ...account, namespace: namespaces.locks }, 'get'))
  return account
}

/** Starts a proxy that tunnels each connection to the API server, and returns its URL. */
function startTunnel(context: TestContext): Promise<string> {
  const proxy = createServer().on('connect', (_, client) => {
    const upstream = connectTcp(server.port, '127.0.0.1')
    client.write('HTTP/1.1 200 OK\r\n\r\n')
    client
      .on('error', () => {})
      .pipe(upstream.on('error', () => {}))
      .pipe(client)
  })
  return listen(context, proxy)
}

function createDirectory(context: TestContext): string {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-pod-'))
  context.onTestFinished(() => rmSync(directory, { recursive: true, force: true }))
  return directory
}

/** Writes an example of the docs as a module that finds its packages from any directory. */
function writeExample(directory: string, index: number, code: string): string {
  const file = join(directory, `example-${index}.mjs`)
  const resolve = createRequire(import.meta.url).resolve
  writeFileSync(
    file,
    code.replaceAll(/(?<=from ')[^']+/g, (name) => resolve(name)),
  )
  return file
}

/** Runs a program that sees `directory` as the volume of its service account, and no kubeconfig. */
function startPod(context: TestContext, directory: string, program: string) {
  const target = SERVICE_ACCOUNT_DIRECTORY
  const script = `mount -t tmpfs none /var/run && mkdir -p ${target} && mount --bind "$HOME" ${target} && exec "$@"`
  const node = [process.execPath, '--input-type=module', '--eval', program]
  const child = spawn('unshare', ['-rm', 'sh', '-c', script, 'sh', ...node], {
    stdio: ['pipe', 'pipe', 'inherit'],
    env: {
      PATH: process.env['PATH'],
      HOME: directory,
      KUBERNETES_SERVICE_HOST: '127.0.0.1',
      KUBERNETES_SERVICE_PORT: `${server.port}`,
    },
  })
  context.onTestFinished(() => void child.kill('SIGKILL'))
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]()
  const readLine = async (): Promise<unknown> => (await lines.next()).value
  return { child, readLine, exited: once(child, 'exit') }
}

/** Collects the HTTP methods of this process's requests in the account's namespace. */
function recordMethods(context: TestContext, { namespace }: Account): string[] {
  const methods: string[] = []
  const record = (message: unknown): void => {
    const { request } = message as { request: ClientRequest }
    if (request.path.includes(namespace)) methods.push(request.method)
  }
  subscribe('http.client.request.start', record)
  context.onTestFinished(() => void unsubscribe('http.client.request.start', record))
  return methods
}

/** Starts a proxy on a free port, and returns its URL. */
async function listen(
  context: TestContext,
  proxy: ReturnType<typeof createServer>,
): Promise<string> {
  await once(proxy.listen(0, '127.0.0.1'), 'listening')
  context.onTestFinished(() => void proxy.close())
  return `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`
}
