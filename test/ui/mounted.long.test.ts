/** The dashboard in other people's servers, with each of its buttons. */

import { once } from 'node:events'
import { createServer, request } from 'node:http'
import http2 from 'node:http2'
import type { AddressInfo, Server } from 'node:net'
import { compileFunction } from 'node:vm'
import { createAdaptorServer } from '@hono/node-server'
import { Module } from '@nestjs/common'
import { NestFactory } from '@nestjs/core'
import express from 'express'
import Fastify from 'fastify'
import { Hono } from 'hono'
import { expect, onTestFinished, test } from 'vitest'
import { connect } from '../../src/index.ts'
import { type Dashboard, ui } from '../../src/ui/index.ts'
import { pages, readPage, readSnippet } from '../../tools/docs/pages.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { expectOnlyOwnPath } from '../harness/helpers/dashboard-mount.ts'

interface HttpResponse {
  readonly status: number
  readonly text: string
}

const HEADERS = { 'x-holdfast': 'page' }
const PATH = '/admin/locks'

async function listen(server: Server): Promise<number> {
  onTestFinished(() => void server.close())
  if (!server.listening) await once(server.listen(0, '127.0.0.1'), 'listening')
  return (server.address() as AddressInfo).port
}

async function requestHttp1(server: Server, method: string, path: string): Promise<HttpResponse> {
  const outgoing = request({
    port: await listen(server),
    host: '127.0.0.1',
    method,
    path,
    headers: HEADERS,
    agent: false,
  })
  const [response] = await once(outgoing.end(), 'response')
  return {
    status: response.statusCode,
    text: (await response.setEncoding('utf8').toArray()).join(''),
  }
}

async function requestHttp2(server: Server, method: string, path: string): Promise<HttpResponse> {
  const origin = `http://127.0.0.1:${await listen(server)}`
  const client = http2.connect(origin)
  const stream = client
    .request({ ':method': method, ':path': path, origin, ...HEADERS })
    .setEncoding('utf8')
  const [headers] = await once(stream, 'response')
  const text = (await stream.toArray()).join('')
  client.close()
  return { status: headers[':status'], text }
}

/** Runs the documented mount of a framework. */
function mount<App>(framework: string, app: App, dashboard: Dashboard): App {
  compileFunction(readSnippet(`dashboard-mount-${framework}`), ['app', 'dashboard'])(app, dashboard)
  return app
}

function serveWithExpress(dashboard: Dashboard): Server {
  return createServer(mount('express', express().use(express.json()), dashboard))
}

async function serveWithNest(dashboard: Dashboard): Promise<Server> {
  // oxlint-disable-next-line typescript/no-extraneous-class -- a NestJS module has only metadata
  class AppModule {}
  Module({})(AppModule)
  const app = await NestFactory.create(AppModule, { logger: false })
  await mount('express', app, dashboard).init()
  return app.getHttpServer()
}

function serveWithHono(dashboard: Dashboard): Server {
  const { fetch } = mount('hono', new Hono(), dashboard)
  return createAdaptorServer({ fetch, overrideGlobalObjects: false })
}

async function serveWithFastify(dashboard: Dashboard): Promise<Server> {
  // Fastify 4 has this setting by default.
  const routerOptions = { caseSensitive: true, useSemicolonDelimiter: true }
  const app = Fastify({ routerOptions })
  mount('fastify', app, dashboard)
  await app.ready()
  return app.server
}

async function serveWithFastifyHttp2(dashboard: Dashboard): Promise<Server> {
  const app = Fastify({ http2: true })
  mount('fastify', app, dashboard)
  await app.ready()
  return app.server
}

test.each<[string, typeof requestHttp1, (dashboard: Dashboard) => Server | Promise<Server>]>([
  ['node:http', requestHttp1, (dashboard) => createServer((...args) => void dashboard(...args))],
  [
    'node:http2',
    requestHttp2,
    (dashboard) => http2.createServer((...args) => void dashboard(...args)),
  ],
  ['Express behind a parser', requestHttp1, serveWithExpress],
  ['NestJS', requestHttp1, serveWithNest],
  ['Hono', requestHttp1, serveWithHono],
  ['Fastify', requestHttp1, serveWithFastify],
  ['Fastify over HTTP/2', requestHttp2, serveWithFastifyHttp2],
])('%s', async (_, send, serve) => {
  const locks = connect('memory:')
  const server = await serve(ui(locks, { allowRelease: true }))
  expect((await send(server, 'GET', PATH)).text).toContain('<script src="?asset=app.js">')
  expect((await send(server, 'GET', `${PATH}?asset=style.css`)).text).toContain('{')
  expect((await send(server, 'HEAD', `${PATH}?asset=style.css`)).status).toBe(200)
  expect((await send(server, 'PUT', PATH)).status).toBe(405)
  const lease = await locks.acquire('a b')
  lease.on('release-requested', () => void lease.release())
  const release = (fencingToken: bigint, isRequest: boolean): Promise<HttpResponse> =>
    send(
      server,
      'POST',
      `${PATH}/release?name=a+b&kind=lock&fencingToken=${fencingToken}&request=${isRequest}`,
    )
  expect(await release(lease.fencingToken, true)).toEqual({
    status: 200,
    text: '{"outcome":"done"}',
  })
  const { fencingToken } = await locks.acquire('a b')
  expect(await release(fencingToken, false)).toEqual({ status: 200, text: '{"outcome":"done"}' })
  expect(await release(fencingToken, false)).toEqual({
    status: 200,
    text: '{"outcome":"needless"}',
  })
  await locks.close()
})

const SERVERS = {
  Express: serveWithExpress,
  NestJS: serveWithNest,
  Fastify: serveWithFastify,
  Hono: serveWithHono,
}

test.each(Object.entries(SERVERS))('in %s, it answers only at its own path', async (_, serve) => {
  const dashboard = ui(closeAfterTest(connect('memory:')), { allowRelease: true })
  await expectOnlyOwnPath(await listen(await serve(dashboard)))
})

test('each documented mount has a test', () => {
  // The last two need a build, so test/compatibility/installed.proc.test.ts has their tests.
  const tested = ['express', 'fastify', 'hono', 'nextjs', 'sveltekit']
  const documented = pages.flatMap(
    (page) => readPage(page).match(/(?<= id=dashboard-mount-)\S+/g) ?? [],
  )
  expect(documented.sort()).toEqual(tested.sort())
})

test.each(['/my%20locks', '/%E9%94%81', '/a%40b.example/v1.2/~locks_-', '/.internal/a..b'])(
  'it can be mounted at %s',
  async (path) => {
    const dashboard = ui(closeAfterTest(connect('memory:')))
    const server = createServer((...args) => void dashboard(...args))
    const { text } = await requestHttp1(server, 'GET', `${path}/data?text=..%2F%61`)
    expect(JSON.parse(text)).toMatchObject({ allowsRelease: false })
  },
)

test('no part of a request changes the page, or appears in an error', async () => {
  const dashboard = ui(connect('memory:'))
  const server = createServer((...args) => void dashboard(...args))
  const page = await requestHttp1(server, 'GET', '/')
  for (const path of [
    `${PATH}/..&sol..&soluploads&solnotes.txt&quest`,
    '/https:evil.example',
    `${PATH}?asset=../notes.txt&text="><script>`,
  ])
    expect(await requestHttp1(server, 'GET', path)).toEqual(page)
  const malformed = { status: 400, text: 'The request is malformed.' }
  for (const path of [
    `${PATH}/..%2f..%2fuploads%2fnotes.txt%3f`,
    `${PATH}/..&sol;..&sol;uploads&sol;notes.txt&quest;`,
    '//evil.example/',
    '//call:us@evil.example/',
    `http://evil.example${PATH}`,
    `${PATH}#/data`,
  ])
    expect(await requestHttp1(server, 'GET', path)).toEqual(malformed)
  expect(await requestHttp1(server, 'TRACE', PATH)).toEqual(malformed)
})

test.each(['', '&request=True', '&request=1', '&request=false&kind=evil'])(
  'a release with "%s" is rejected, and not forced',
  async (query) => {
    const locks = connect('memory:')
    onTestFinished(() => locks.close())
    const { fencingToken } = await locks.acquire('a')
    const url = `http://host/release?name=a&kind=lock&fencingToken=${fencingToken}${query}`
    const dashboard = ui(locks, { allowRelease: true })
    const response = await dashboard(new Request(url, { method: 'POST', headers: HEADERS }))
    expect(response.status).toBe(400)
    expect(await response.text()).not.toContain('evil')
    expect((await locks.admin.inspect('a'))?.holders).toHaveLength(1)
  },
)

test.each([
  { allowRelease: 'false' },
  { allowRelease: 1 },
  { allowRelease: null },
  { history: true },
  { url: new URL('redis://host') },
])('the options %j are rejected', (options) => {
  expect(() => ui(connect('memory:'), options as object)).toThrow(TypeError)
})

const POST = { method: 'POST', headers: HEADERS }
const postWith = (headers: Record<string, string>) => ({
  ...POST,
  headers: { ...HEADERS, ...headers },
})
const FORGED = [
  { headers: HEADERS },
  { method: 'POST' },
  postWith({ origin: 'http://evil.example' }),
  postWith({ 'sec-fetch-site': 'cross-site' }),
]

test.for(['lock', 'semaphore'] as const)(
  'removing a waiter of a %s needs the opt-in, and a POST from the page itself',
  async (kind) => {
    const locks = closeAfterTest(connect('memory:', { prefix: 'shop:' }))
    const lock = kind === 'lock' ? locks.mutex('a b') : locks.semaphore('a b', 1)
    const holder = await lock.acquire()
    const outcome = lock.acquire().catch((error: unknown) => error)
    const readWaiters = async () => (await locks.admin.inspect('a b', { kind }))!.waiters
    await expect.poll(readWaiters).toHaveLength(1)
    const endpoint = `http://host/remove-waiter?name=a+b&kind=${kind}&fencingToken=`
    const url = endpoint + (await readWaiters())[0]!.fencingToken
    expect((await ui(locks)(new Request(url, POST))).status).toBe(403)
    const dashboard = ui(locks, { allowRelease: true })
    for (const forged of FORGED)
      expect((await dashboard(new Request(url, forged))).status).toBe(403)
    expect(await readWaiters()).toHaveLength(1)

    const remove = async (target: string) => (await dashboard(new Request(target, POST))).json()
    expect(await remove(endpoint + holder.fencingToken)).toEqual({ outcome: 'holding' })
    expect(await remove(url)).toEqual({ outcome: 'done' })
    expect(await remove(url)).toEqual({ outcome: 'needless' })
    expect(await outcome).toMatchObject({ code: 'FORCE_RELEASED' })
    expect((await locks.admin.inspect('a b', { kind }))?.holders).toHaveLength(1)
  },
)

test.for(['pause', 'resume', 'trigger'])(
  'the job action %s needs the opt-in, and a POST from the page itself',
  async (action) => {
    const locks = connect('memory:')
    onTestFinished(() => locks.close())
    await locks.job('a b', { cron: '@yearly' }, () => {}).run()
    await locks.admin.pauseJob('a b', { reason: 'before' })
    const readOperations = async () => {
      const status = await locks.admin.inspectJob('a b')
      return [status?.pause, status?.pendingTrigger].filter((each) => each !== undefined)
    }
    const before = await readOperations()
    const url = `http://host/job-action?name=a+b&action=${action}&reason=why`
    expect((await ui(locks)(new Request(url, POST))).status).toBe(403)
    const dashboard = ui(locks, { allowRelease: true })
    for (const forged of FORGED)
      expect((await dashboard(new Request(url, forged))).status).toBe(403)
    expect(await readOperations()).toEqual(before)

    expect((await dashboard(new Request(url, POST))).status).toBe(200)
    const latest = (await readOperations()).at(-1)
    const { host, pid, user, label } = latest?.owner ?? {}
    expect({ host, pid, user, label, reason: latest?.reason }).toEqual(
      action === 'resume' ? {} : { label: 'a dashboard user', reason: 'why' },
    )
  },
)

test.for([
  ['name=report&action=remove', 'action=pause, resume or trigger'],
  ['name=reprot&action=pause', 'did you mean report?'],
] as const)('the job action "%s" is rejected with its cause', async ([query, cause]) => {
  const locks = connect('memory:')
  onTestFinished(() => locks.close())
  await locks.job('report', { cron: '@yearly' }, () => {}).run()
  const dashboard = ui(locks, { allowRelease: true })
  const response = await dashboard(new Request(`http://host/job-action?${query}`, POST))
  expect(response.status).toBe(400)
  expect(await response.text()).toContain(cause)
})

test('Next.js accepts it as a route handler', async () => {
  // `next build` checks the first argument of a route like this. TypeScript looks at the last
  // signature.
  type First<T> = T extends (first: infer First, ...rest: never[]) => unknown ? First : never
  const first: First<Dashboard> = new Request('http://localhost/admin/locks')
  // It also gets a second argument.
  const { status } = await ui(connect('memory:'))(
    ...([first, { params: {} }] as unknown as [Request]),
  )
  expect(status).toBe(200)
})
