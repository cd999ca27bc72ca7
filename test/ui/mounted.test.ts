/** The dashboard in other people's servers, with each of its buttons. */
import { once } from 'node:events'
import { createServer, request } from 'node:http'
import http2 from 'node:http2'
import type { AddressInfo, Server } from 'node:net'
import express from 'express'
import Fastify from 'fastify'
import { expect, onTestFinished, test } from 'vitest'
import { connect } from '../../src/index.ts'
import type { Dashboard } from '../../src/ui/index.ts'
import { ui } from '../../src/ui/index.ts'

interface Answer {
  readonly status: number
  readonly text: string
}

const HEADERS = { 'x-holdfast': 'page' }
const PATH = '/admin/locks'

async function portOf(server: Server): Promise<number> {
  onTestFinished(() => void server.close())
  if (!server.listening) await once(server.listen(0, '127.0.0.1'), 'listening')
  return (server.address() as AddressInfo).port
}

async function overHttp1(server: Server, method: string, path: string): Promise<Answer> {
  const sent = request({
    port: await portOf(server),
    host: '127.0.0.1',
    method,
    path,
    headers: HEADERS,
    agent: false,
  })
  const [answer] = await once(sent.end(), 'response')
  return { status: answer.statusCode, text: (await answer.setEncoding('utf8').toArray()).join('') }
}

async function overHttp2(server: Server, method: string, path: string): Promise<Answer> {
  const origin = `http://127.0.0.1:${await portOf(server)}`
  const client = http2.connect(origin)
  const stream = client
    .request({ ':method': method, ':path': path, origin, ...HEADERS })
    .setEncoding('utf8')
  const [headers] = await once(stream, 'response')
  const text = (await stream.toArray()).join('')
  client.close()
  return { status: headers[':status'], text }
}

async function fastify(dashboard: Dashboard): Promise<Server> {
  const app = Fastify()
  app.all(`${PATH}*`, ({ raw }, reply) => dashboard(raw, reply.raw))
  await app.ready()
  return app.server
}

async function fastify2(dashboard: Dashboard): Promise<Server> {
  const app = Fastify({ http2: true })
  app.all(`${PATH}*`, ({ raw }, reply) => dashboard(raw, reply.raw))
  await app.ready()
  return app.server
}

test.each<[string, typeof overHttp1, (dashboard: Dashboard) => Server | Promise<Server>]>([
  ['node:http', overHttp1, (dashboard) => createServer((...both) => void dashboard(...both))],
  [
    'node:http2',
    overHttp2,
    (dashboard) => http2.createServer((...both) => void dashboard(...both)),
  ],
  [
    'Express behind a parser',
    overHttp1,
    (all) => createServer(express().use(express.json()).use(PATH, all)),
  ],
  ['Fastify', overHttp1, fastify],
  ['Fastify over HTTP/2', overHttp2, fastify2],
])('%s', async (_, ask, serve) => {
  const locks = connect('memory:')
  const server = await serve(ui(locks, { allowRelease: true }))
  expect((await ask(server, 'GET', PATH)).text).toContain('<script src="?asset=app.js">')
  expect((await ask(server, 'GET', `${PATH}?asset=style.css`)).text).toContain('{')
  expect((await ask(server, 'HEAD', `${PATH}?asset=style.css`)).status).toBe(200)
  expect((await ask(server, 'PUT', PATH)).status).toBe(405)
  const lease = await locks.acquire('a b')
  lease.on('release-requested', () => void lease.release())
  const release = (fencingToken: bigint, isAsked: boolean): Promise<Answer> =>
    ask(
      server,
      'POST',
      `${PATH}/release?name=a+b&kind=lock&fencingToken=${fencingToken}&request=${isAsked}`,
    )
  expect(await release(lease.fencingToken, true)).toEqual({
    status: 200,
    text: '{"released":true}',
  })
  const { fencingToken } = await locks.acquire('a b')
  expect(await release(fencingToken, false)).toEqual({ status: 200, text: '{"released":true}' })
  expect(await release(fencingToken, false)).toEqual({ status: 200, text: '{"released":false}' })
  await locks.close()
})

test('no part of a request changes the page, or appears in an error', async () => {
  const dashboard = ui(connect('memory:'))
  const server = createServer((...both) => void dashboard(...both))
  const page = await overHttp1(server, 'GET', '/')
  for (const path of [
    `${PATH}/..&sol;..&sol;uploads&sol;notes.txt&quest;`,
    `${PATH}/..%2f..%2fuploads%2fnotes.txt%3f`,
    '/https:evil.example',
    '//evil.example/',
    `${PATH}?asset=../notes.txt&text="><script>`,
  ])
    expect(await overHttp1(server, 'GET', path)).toEqual(page)
  const malformed = { status: 400, text: 'The request is malformed.' }
  expect(await overHttp1(server, 'GET', '//call:us@evil.example/')).toEqual(malformed)
  expect(await overHttp1(server, 'TRACE', PATH)).toEqual(malformed)
})

test.each(['', '&request=True', '&request=1', '&request=false&kind=evil'])(
  'a release with "%s" is rejected, and not forced',
  async (rest) => {
    const locks = connect('memory:')
    onTestFinished(() => locks.close())
    const { fencingToken } = await locks.acquire('a')
    const url = `http://host/release?name=a&kind=lock&fencingToken=${fencingToken}${rest}`
    const dashboard = ui(locks, { allowRelease: true })
    const response = await dashboard(new Request(url, { method: 'POST', headers: HEADERS }))
    expect(response.status).toBe(400)
    expect(await response.text()).not.toContain('evil')
    expect((await locks.inspect('a'))?.holders).toHaveLength(1)
  },
)

test.each([
  { allowRelease: 'false' },
  { allowRelease: 1 },
  { allowRelease: null },
  { history: 'false' },
  { history: 0 },
  { history: null },
  { url: new URL('redis://host') },
])('the options %j are rejected', (options) => {
  expect(() => ui(connect('memory:'), options as object)).toThrow(TypeError)
})

test('Next.js takes it for a route', async () => {
  // `next build` checks the first argument of a route like this. TypeScript looks at the last signature.
  type First<T> = T extends (first: infer First, ...rest: never[]) => unknown ? First : never
  const first: First<Dashboard> = new Request('http://localhost/admin/locks')
  // It also gets a second argument.
  const { status } = await ui(connect('memory:'))(
    ...([first, { params: {} }] as unknown as [Request]),
  )
  expect(status).toBe(200)
})
