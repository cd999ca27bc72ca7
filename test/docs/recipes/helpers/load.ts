/** HTTP load over keep-alive connections, as a reverse proxy sends it. */

import { Agent, request } from 'node:http'
import { text } from 'node:stream/consumers'

export interface Reply {
  /** The HTTP status, or the code of a network error, such as `ECONNREFUSED`. */
  readonly status: number | string
  readonly body: string
}

export function send(method: string, port: number, path: string, agent?: Agent): Promise<Reply> {
  return new Promise((resolve) => {
    const fail = ({ code }: NodeJS.ErrnoException): void => resolve({ status: code!, body: '' })
    request({ host: '127.0.0.1', port, path, method, agent }, (response) => {
      text(response).then((body) => resolve({ status: response.statusCode!, body }), fail)
    })
      .on('error', fail)
      .end()
  })
}

/**
 * Starts clients that each send one request after another, until the server stops accepting them.
 *
 * @returns The replies so far, and a promise for the end of all clients.
 */
export function startLoad(
  port: number,
  paths: readonly string[],
): { readonly replies: readonly Reply[]; readonly ended: Promise<unknown> } {
  const replies: Reply[] = []
  const runClient = async (path: string): Promise<void> => {
    const agent = new Agent({ keepAlive: true })
    for (;;) {
      const reply = await send('POST', port, path, agent)
      if (typeof reply.status === 'string') return agent.destroy()
      replies.push(reply)
    }
  }
  return { replies, ended: Promise.all(paths.map(runClient)) }
}
