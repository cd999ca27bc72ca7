/** Runs the snippets for Cloudflare Workers in workerd, with real servers. */

import { once } from 'node:events'
import { chmodSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { createServer, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Redis } from 'ioredis'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { readPage, readSnippet } from '../../../tools/docs/pages.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { PRODUCTION_OPTIONS } from '../../harness/helpers/production-options.ts'
import { createCertificates } from '../../harness/servers/certificates.ts'
import { DatabaseServer, POSTGRES, pgbouncer } from '../../harness/servers/database.ts'
import { freePort } from '../../harness/servers/free-port.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { Workerd, type WranglerConfig } from '../../harness/servers/workerd.ts'

const WORKER = `${readSnippet('worker-lock')}\n${readSnippet('worker-handler')}\n`
const POSTGRES_LINES = `${readSnippet('worker-postgres')}\n`
const OBJECT_LINES = `${readSnippet('worker-durable-object')}\n`
const readConfig = (id: string) => JSON.parse(readSnippet(id)) as WranglerConfig
const CONFIG = readConfig('worker-redis-config')
const HYPERDRIVE_CONFIG = readConfig('worker-postgres-config')
const OBJECT_CONFIG = readConfig('worker-durable-object-config')
const CONNECT_LINE = /const locks = .*/
/** More than the ten clients that cause a warning in Node.js. */
const REQUEST_COUNT = 12

/** Serves the page's Worker at `/`, and adds the routes with which the tests observe it. */
const createEntry = (imports: string, connectLines: string): string => `
  ${imports}
  import page from './page.js'
  const createClient = (env) => { ${connectLines}; return locks }
  let pendingCount = 0
  let shared
  const routes = {
    pending: () => pendingCount,
    async inspect(env) {
      await using locks = createClient(env)
      const { holders = [], waiters = [] } = (await locks.admin.inspect('rebuild')) ?? {}
      return { remainingMs: holders[0]?.remainingMs, hosts: [...holders, ...waiters].map(({ owner }) => owner.host) }
    },
    async forceRelease(env) {
      await using locks = createClient(env)
      const { holders } = await locks.admin.inspect('rebuild')
      return await locks.admin.forceRelease('rebuild', holders[0].fencingToken)
    },
    shared: (env) => (shared ??= createClient(env)).run('shared', () => 'ok').catch((error) => error.code + ' ' + error.message),
  }
  export default {
    async fetch(request, env, ctx) {
      const route = routes[new URL(request.url).pathname.slice(1)]
      if (route) return Response.json(await route(env))
      return page.fetch(request, env, {
        waitUntil(promise) {
          pendingCount += 1
          ctx.waitUntil(promise.then(() => (pendingCount -= 1)))
        },
      })
    },
  }`

let certificates: string
beforeAll(async () => {
  certificates = mkdtempSync(join(tmpdir(), 'holdfast-certificates-'))
  await createCertificates(certificates, 'DNS:localhost')
  // PgBouncer may run as `nobody`.
  chmodSync(certificates, 0o755)
  for (const file of ['server.crt', 'server.key']) chmodSync(join(certificates, file), 0o644)
})
afterAll(() => rmSync(certificates, { recursive: true }))

interface Deployment {
  /** The lines of the page that replace the first Worker's import and `connect`. */
  readonly lines: string
  readonly config: Partial<WranglerConfig>
  readonly packages: readonly string[]
  /** Returns how many connections the Worker has to the server. */
  countConnections(): Promise<number>
  end(): Promise<void>
}

async function deployRedis(): Promise<Deployment> {
  const tlsPort = await freePort()
  const server = await RedisServer.start(
    ...['--tls-port', `${tlsPort}`, '--tls-auth-clients', 'no'],
    ...['--tls-cert-file', join(certificates, 'server.crt')],
    ...['--tls-key-file', join(certificates, 'server.key')],
  )
  const admin = new Redis(server.port)
  return {
    lines: `import { connect } from 'holdfast/redis'\n\n${CONNECT_LINE.exec(WORKER)![0]}`,
    config: { vars: { REDIS_URL: `rediss://localhost:${tlsPort}` } },
    packages: ['ioredis'],
    countConnections: async () => String(await admin.client('LIST')).match(/^id=/gm)!.length - 1,
    async end() {
      admin.disconnect()
      await server.end()
    },
  }
}

async function deployPostgres(route: 'binding' | 'tls'): Promise<Deployment> {
  const server = await DatabaseServer.start(POSTGRES)
  const pooler = await DatabaseServer.start(
    pgbouncer(
      server.port,
      'default_pool_size=3',
      'client_tls_sslmode=allow',
      `client_tls_cert_file=${join(certificates, 'server.crt')}`,
      `client_tls_key_file=${join(certificates, 'server.key')}`,
    ),
  )
  const admin = new pg.Client(`postgres://test@127.0.0.1:${pooler.port}/pgbouncer`)
  await admin.connect()
  const localConnectionString = `postgres://test@127.0.0.1:${pooler.port}/postgres`
  const hyperdrive = HYPERDRIVE_CONFIG.hyperdrive!.map((each) => ({
    ...each,
    localConnectionString,
  }))
  const connectionString = `postgres://test@localhost:${pooler.port}/postgres?sslmode=verify-full`
  return {
    lines: POSTGRES_LINES,
    config: route === 'binding' ? { hyperdrive } : { vars: { HYPERDRIVE: { connectionString } } },
    packages: ['pg'],
    countConnections: async () => (await admin.query('SHOW CLIENTS')).rows.length - 1,
    async end() {
      await admin.end()
      await pooler.end()
      await server.end()
    },
  }
}

async function deployDurableObjects(): Promise<Deployment> {
  const [countConnections, end] = [async () => 0, async () => {}]
  return { lines: OBJECT_LINES, config: OBJECT_CONFIG, packages: [], countConnections, end }
}

const isMissing = Workerd.isMissing()
const isPostgresMissing = [POSTGRES, pgbouncer(0)].some((spec) => DatabaseServer.isMissing(spec))

for (const [name, deploy, isServerMissing] of [
  ['Redis over TLS', deployRedis, false],
  ['PgBouncer as a Hyperdrive binding', () => deployPostgres('binding'), isPostgresMissing],
  ['PgBouncer over TLS', () => deployPostgres('tls'), isPostgresMissing],
  ['Durable Objects', deployDurableObjects, false],
] as const)
  describe.skipIf(isMissing || isServerMissing)(`the page's Worker with ${name}`, () => {
    /** The Worker's requests to `REBUILD_URL` that have no reply yet. Each holds the lock. */
    const rebuilds: ServerResponse[] = []
    const origin = createServer((_request, response) => void rebuilds.push(response))
    let deployment: Deployment
    let worker: Workerd

    beforeAll(async () => {
      await once(origin.listen(0, '127.0.0.1'), 'listening')
      deployment = await deploy()
      const { lines, config, packages } = deployment
      const [imports = '', connectLines = ''] = lines
        .replace('{ ttl:', `{ ...${JSON.stringify(PRODUCTION_OPTIONS)}, ttl:`)
        .split('\n\n')
      const REBUILD_URL = `http://127.0.0.1:${(origin.address() as AddressInfo).port}`
      worker = await Workerd.start({
        config: { ...CONFIG, ...config, vars: { ...config.vars, REBUILD_URL } },
        packages,
        authority: readFileSync(join(certificates, 'ca.crt'), 'utf8'),
        files: {
          'index.js': createEntry(imports, connectLines),
          'page.js': WORKER.replace(/^import .*/, imports).replace(CONNECT_LINE, connectLines),
          'durable-object-store.ts': readPage('examples/workers/durable-object-store.ts'),
        },
      })
    })
    afterAll(async () => {
      await worker.end()
      await deployment.end()
      origin.close()
    })

    const get = async (route: string): Promise<unknown> =>
      (await fetch(`${worker.url}/${route}`)).json()
    const inspect = () => get('inspect') as Promise<{ remainingMs: number; hosts: string[] }>
    const rebuild = async (): Promise<string> => (await fetch(worker.url)).text()

    async function expectOneRebuild(): Promise<void> {
      await expect.poll(() => rebuilds.length, { interval: 5 }).toBe(1)
    }

    async function expectClosed(): Promise<void> {
      await expect.poll(() => get('pending')).toBe(0)
      expect((await inspect()).hosts).toEqual([])
      await expect.poll(() => deployment.countConnections()).toBe(0)
    }

    test('concurrent requests take turns, close their clients, and log nothing', async () => {
      const replies = Promise.all(Array.from({ length: REQUEST_COUNT }, rebuild))
      // Each request has its own identity, so none is told that it waits for itself.
      await expect.poll(async () => new Set((await inspect()).hosts).size).toBe(REQUEST_COUNT)
      for (let turn = 0; turn < REQUEST_COUNT; turn += 1) {
        await expectOneRebuild()
        rebuilds.pop()!.end('rebuilt')
      }
      expect(await replies).toEqual(Array(REQUEST_COUNT).fill('rebuilt'))
      await expectClosed()
      // On a busy machine, a request may wait for long enough to be reported.
      expect(worker.output.replaceAll(/.*HOLDFAST_SLOW_ACQUIRE.*\n/g, '')).toBe('')
    })

    test('a lease is renewed after its caller has disconnected, and then released', async () => {
      const caller = new AbortController()
      const reply = fetch(worker.url, { signal: caller.signal })
      await expectOneRebuild()
      caller.abort()
      await expect(reply).rejects.toThrow('aborted')
      let previousMs = Infinity
      const wasRenewed = async (): Promise<boolean> => {
        const { remainingMs } = await inspect()
        const hasIncreased = remainingMs > previousMs
        previousMs = remainingMs
        return hasIncreased
      }
      await expect.poll(wasRenewed, { interval: 250 }).toBe(true)
      rebuilds.pop()!.end('rebuilt')
      await expectClosed()
    })

    test.each(['fails', 'loses its lease'])(
      'a rebuild that %s is no success, and closes its client',
      async (fault) => {
        // workerd passes a broken connection on to the caller.
        const isOk = fetch(worker.url).then(
          ({ ok }) => ok,
          () => false,
        )
        await expectOneRebuild()
        const pending = rebuilds.pop()!
        if (fault === 'fails') pending.destroy()
        else await get('forceRelease')
        expect(await isOk).toBe(false)
        await expect.poll(() => pending.destroyed).toBe(true)
        await expectClosed()
      },
    )

    test('a client that another request has used fails, and names the remedy', async () => {
      expect(await get('shared')).toBe('ok')
      expect(await get('shared')).toMatch(/^INVALID_CONFIG .* connect\(\) inside the handler/)
    })
  })

test.skipIf(isMissing)('a stalled TLS handshake causes no uncaught exception', async () => {
  const server = closeAfterTest(await RedisServer.start())
  server.freeze()
  const code = `
    import { connect } from 'holdfast/redis'
    export default {
      async fetch() {
        const locks = connect('rediss://localhost:${server.port}', { wait: '2s' })
        return new Response(await locks.run('a', () => 'ok').catch(({ code }) => code))
      },
    }`
  const files = { 'index.js': code }
  const worker = closeAfterTest(
    await Workerd.start({ config: CONFIG, packages: ['ioredis'], files }),
  )
  expect(await (await fetch(worker.url)).text()).toBe('UNAVAILABLE')
  expect(worker.output).not.toContain('uncaught exception')
})

describe.skipIf(isMissing)('in workerd', () => {
  let worker: Workerd
  beforeAll(async () => {
    const code = `
      import { AsyncLocalStorage } from 'node:async_hooks'
      import { DurableObject } from 'cloudflare:workers'
      export class Owner extends DurableObject {
        async run() {
          this.locks ??= (await import('holdfast/redis')).connect('memory:')
          return this.locks.run('a', () => scheduler.wait(1).then(() => 'ok'))
        }
      }
      export default {
        async fetch(request, env) {
          const { connect } = await new AsyncLocalStorage().run('request', () => import('holdfast/redis'))
          if (request.url.endsWith('/object')) return new Response(await env.OWNER.getByName('a').run())
          await using locks = connect(request.url.endsWith('/no-url') ? '' : 'memory:')
          if (request.url.endsWith('/warn')) await locks.tryRun('a', { wait: 5 }, () => {})
          return new Response(await locks.run('a', () => 'ok').catch(({ code }) => code))
        },
      }`
    const bindings = [{ name: 'OWNER', class_name: 'Owner' }]
    const config = { ...CONFIG, durable_objects: { bindings } }
    worker = await Workerd.start({ config, files: { 'index.js': code } })
  })
  afterAll(() => worker.end())
  const get = async (route: string): Promise<string> =>
    (await fetch(`${worker.url}/${route}`)).text()

  test('holdfast works after the request that imported it has ended', async () => {
    expect([await get(''), await get('')]).toEqual(['ok', 'ok'])
  })

  test('the requests of a Durable Object can share a client', async () => {
    expect([await get('object'), await get('object')]).toEqual(['ok', 'ok'])
  })

  test('a lock without a URL fails', async () => {
    expect(await get('no-url')).toBe('INVALID_CONFIG')
  })

  test('a warning reaches the console', async () => {
    expect(await get('warn')).toBe('ok')
    await expect.poll(() => worker.output).toContain('[HOLDFAST_DURATION_WITHOUT_UNIT]')
  })
})
