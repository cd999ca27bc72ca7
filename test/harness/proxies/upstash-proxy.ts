/** The part of Upstash's REST API that runs commands and pipelines, in front of a real Redis. */

import { once } from 'node:events'
import { createServer, type IncomingMessage } from 'node:http'
import type { AddressInfo } from 'node:net'
import { json } from 'node:stream/consumers'
import { Redis } from 'ioredis'

type Command = [name: string, ...args: (string | number)[]]

export interface UpstashProxy {
  readonly url: string
  readonly token: string
  end(): void
}

export async function startUpstashProxy(redisPort: number): Promise<UpstashProxy> {
  const redis = new Redis(redisPort, '127.0.0.1')
  const token = 'rest-token'

  async function execute(request: IncomingMessage): Promise<[status: number, body: unknown]> {
    const body = await json(request)
    if (request.headers.authorization !== `Bearer ${token}`) return [401, { error: 'Unauthorized' }]
    const isBase64 = request.headers['upstash-encoding'] === 'base64'
    const call = async (command: Command): Promise<object> => {
      const result = await redis.call(...command)
      return { result: isBase64 ? encodeStrings(result) : result }
    }
    if (request.url !== '/pipeline') return [200, await call(body as Command)]
    return [200, await Promise.all((body as Command[]).map((each) => call(each).catch(toReply)))]
  }

  // An idle timeout could close a connection just as a busy client reuses it.
  const server = createServer({ keepAliveTimeout: 0 }, (request, response) => {
    void execute(request)
      .catch((error: Error) => [400, toReply(error)] as const)
      .then(([status, body]) => response.writeHead(status).end(JSON.stringify(body)))
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return {
    url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    token,
    end() {
      server.close().closeAllConnections()
      redis.disconnect()
    },
  }
}

function toReply(error: Error): object {
  return { error: error.message }
}

function encodeStrings(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(encodeStrings)
  return typeof value === 'string' ? Buffer.from(value).toString('base64') : value
}
