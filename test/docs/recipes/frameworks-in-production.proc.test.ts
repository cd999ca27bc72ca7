/** Runs the handlers of the frameworks guide with the production guide's client, under load and faults. */

import { once } from 'node:events'
import type { Server } from 'node:http'
import type { AddressInfo } from 'node:net'
import { ReadableStream } from 'node:stream/web'
import {
  Controller,
  HttpException,
  Module,
  type NestInterceptor,
  Param,
  Post,
} from '@nestjs/common'
import { BaseExceptionFilter, NestFactory } from '@nestjs/core'
import express from 'express'
import Fastify from 'fastify'
import { from, lastValueFrom } from 'rxjs'
import { describe, expect, onTestFinished, test } from 'vitest'
import { httpStatus } from '../../../src/index.ts'
import { RECIPE_SERVER } from '../../../tools/docs/pages.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { send } from './helpers/load.ts'
import { type Call, connectForProduction, testLockedCall } from './helpers/locked-call.ts'
import { readAsJavaScript, runModule } from './helpers/run-module.ts'

/** Runs an example up to its `listen` call, and returns the variable with the given name. */
async function load<T>(snippetId: string, name: string, scope: object): Promise<T> {
  const code = readAsJavaScript(snippetId).replace(/^.*app\.listen\([^]*/m, '')
  const exports = await runModule<'value'>(`${code}\nexport const value = ${name}`, {
    httpStatus,
    ...scope,
  })
  return exports.value as T
}

type Handler = (...args: unknown[]) => Promise<Response>

async function readOutcome(response: Response): Promise<unknown> {
  return response.ok ? (await response.text()).replaceAll('"', '') : response.status
}

/** Sends each call as an HTTP request. */
function callOverHttp(server: Server): Call {
  onTestFinished(() => server.close().closeAllConnections())
  const { port } = server.address() as AddressInfo
  return async (id) => {
    const { status, body } = await send('POST', port, `/orders/${id}/pay`)
    return status === 200 || status === 201 ? body.replaceAll('"', '') : status
  }
}

const ROUTE = { namePrefix: 'order:', waits: false }
const STATUSES = { busy: 409, failed: 500, lost: 500 }
/** The framework turns an error that the handler throws into a 500. */
const THROWN = { busy: 409, failed: 'EWORK', lost: 'LEASE_LOST' }

describe('the plain handler', () => {
  testLockedCall({
    ...ROUTE,
    outcomes: THROWN,
    async start({ connect, work }) {
      const handle = await load<Handler>('payment-handler', 'handlePayment', { connect, pay: work })
      return (id) => handle(id).then(readOutcome)
    },
  })
})

describe('Express', () => {
  testLockedCall({
    ...ROUTE,
    outcomes: STATUSES,
    async start({ connect, work }) {
      const scope = { connect, express, pay: work, server: { listening: true } }
      const app = await load<express.Express>('express-route', 'app', scope)
      const server = app.listen(0, '127.0.0.1')
      await once(server, 'listening')
      return callOverHttp(server)
    },
  })
})

describe('Fastify', () => {
  testLockedCall({
    ...ROUTE,
    outcomes: STATUSES,
    async start({ connect, work }) {
      const scope = { connect, Fastify, pay: work }
      const app = await load<Fastify.FastifyInstance>('fastify-route', 'app', scope)
      await app.listen({ host: '127.0.0.1', port: 0 })
      return callOverHttp(app.server)
    },
  })
})

/** Calls the decorators as functions, because the tests are compiled without them. */
function createNestModule(handle: (id: string) => Promise<string>) {
  class Orders {
    pay(id: string): Promise<string> {
      return handle(id)
    }
  }
  const { prototype } = Orders
  Param('id')(prototype, 'pay', 0)
  Post(':id/pay')(prototype, 'pay', Object.getOwnPropertyDescriptor(prototype, 'pay')!)
  Controller('orders')(Orders)
  // oxlint-disable-next-line typescript/no-extraneous-class -- a NestJS module has only metadata
  class AppModule {}
  Module({ controllers: [Orders] })(AppModule)
  return AppModule
}

describe('the NestJS interceptor', () => {
  testLockedCall({
    ...ROUTE,
    waits: true,
    // Without the exception filter, NestJS answers each error with a 500.
    outcomes: { ...STATUSES, busy: 500 },
    async start({ connect, work }) {
      const scope = { locks: connect(RECIPE_SERVER), from, lastValueFrom }
      const interceptor = await load<NestInterceptor>('nestjs-interceptor', 'lockOrder', scope)
      const app = await NestFactory.create(createNestModule(work), { logger: false })
      app.useGlobalInterceptors(interceptor)
      return callOverHttp(await app.listen(0, '127.0.0.1'))
    },
  })
})

describe('the NestJS exception filter', () => {
  testLockedCall({
    ...ROUTE,
    outcomes: STATUSES,
    async start({ connect, work }) {
      const locks = connect(RECIPE_SERVER)
      const handle = (id: string) => locks.run(`order:${id}`, { wait: 0 }, () => work(id))
      const imports = { BaseExceptionFilter, HttpException }
      const Filter = await load<typeof BaseExceptionFilter>(
        'nestjs-exception-filter',
        'LockErrors',
        imports,
      )
      const app = await NestFactory.create(createNestModule(handle), { logger: false })
      app.useGlobalFilters(new Filter(app.getHttpAdapter()))
      return callOverHttp(await app.listen(0, '127.0.0.1'))
    },
  })
})

describe('the Next.js route', () => {
  testLockedCall({
    ...ROUTE,
    outcomes: THROWN,
    async start({ connect, work }) {
      const post = await load<Handler>('nextjs-route', 'POST', { connect, pay: work })
      return (id) => post(undefined, { params: Promise.resolve({ id }) }).then(readOutcome)
    },
  })
})

describe('the streaming response', () => {
  const createRequest = (chat: string, signal: AbortSignal | null = null): Request =>
    new Request('http://here/', { headers: { 'x-chat': chat }, signal })

  testLockedCall({
    namePrefix: 'chat:',
    waits: false,
    outcomes: THROWN,
    async start({ connect, work }) {
      async function* generate({ headers }: Request): AsyncGenerator<Uint8Array> {
        yield Buffer.from(await work(headers.get('x-chat')!))
      }
      const answer = async (request: Request) => ReadableStream.from(generate(request))
      const post = await load<Handler>('streaming-response', 'POST', { connect, answer })
      return (id) => post(createRequest(id)).then(readOutcome)
    },
  })

  test('frees the lock if the client leaves before the response, which is then never read', async () => {
    const locks = connectForProduction(closeAfterTest(await RedisServer.start()).url)
    const client = new AbortController()
    async function answer(): Promise<ReadableStream> {
      client.abort()
      return ReadableStream.from([Buffer.from('hello')])
    }
    const post = await load<Handler>('streaming-response', 'POST', { connect: () => locks, answer })
    await post(createRequest('7', client.signal))
    expect(await locks.run('chat:7', () => 'free')).toBe('free')
  })
})

describe('the async generator', () => {
  testLockedCall({
    namePrefix: 'chat:',
    waits: true,
    outcomes: { ...THROWN, busy: 'LOCK_BUSY' },
    async start({ connect, work }) {
      async function* generateWords(chat: string): AsyncGenerator<string> {
        yield await work(chat)
      }
      const scope = { connect, generateWords }
      const reply = await load<typeof generateWords>('locked-generator', 'reply', scope)
      return async (id) => {
        let text = ''
        for await (const word of reply(id)) text += word
        return text
      }
    },
  })
})
