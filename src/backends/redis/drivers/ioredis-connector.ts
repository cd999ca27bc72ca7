/** Opens sockets for ioredis, whose built-in connector does not report why it failed. */

import { connect, type LookupFunction, type Socket } from 'node:net'
import { connect as connectTls } from 'node:tls'
import { catchParserErrors } from '../../../backend-kit/connection/catch-parser-errors.ts'
import { SERVER_SOCKET_OPTIONS } from '../../../backend-kit/connection/connection-manager.ts'
import { realRuntime } from '../../../runtime/runtime.ts'
import { getServerNameOption } from './options.ts'

/** How long a TLS handshake may take before the server is probed without TLS. */
const PLAINTEXT_PROBE_DELAY_MS = 1000

interface SocketOptions {
  readonly path?: string
  readonly host?: string
  readonly port?: number
  readonly family?: number
  readonly lookup?: LookupFunction
  readonly tls?: object
  /** Set for the client of a URL. An application's client keeps its own TLS options. */
  readonly sendsServerName?: boolean
}

/** Implements the `Connector` option of ioredis. */
export class SocketConnector {
  readonly #options: SocketOptions
  #socket: Socket | undefined

  constructor(options: SocketOptions) {
    this.#options = options
  }

  check(): boolean {
    return true
  }

  /** Resolves when the connection is open. */
  connect(): Promise<Socket> {
    const { path, host, port, family, lookup, tls, sendsServerName } = this.#options
    const options = {
      ...SERVER_SOCKET_OPTIONS,
      ...(path ? { path } : { host, port, family, lookup }),
      ...(sendsServerName && getServerNameOption(host)),
      ...tls,
    } as {
      port: number
    }
    const socket = (this.#socket = tls ? connectTls(options) : connect(options))
    catchParserErrors(socket)
    // Pending calls keep the process alive. An idle connection must not.
    socket.unref()
    if (tls) {
      // A Redis server without TLS never replies to a TLS handshake, because it waits for a
      // newline. If the handshake stalls, send a plaintext PING on a second socket to detect this.
      const timer = realRuntime.after(PLAINTEXT_PROBE_DELAY_MS, () => {
        const probe = connect(options)
        // In Cloudflare Workers, `unref` does not return the socket.
        probe.unref()
        probe.once('data', () =>
          socket.destroy(new Error('it does not support SSL; write redis:// instead of rediss://')),
        )
        // Ignore errors of the plaintext PING: the TLS handshake continues, and reports its own.
        probe.on('error', () => {}).end('PING\r\n')
      })
      for (const end of ['secureConnect', 'close']) socket.once(end, () => timer.cancel())
    }
    return new Promise((resolve, reject) => {
      socket.once(tls ? 'secureConnect' : 'connect', () => resolve(socket))
      socket.once('error', reject)
      socket.once('close', () => reject(new Error('the connection was closed')))
    })
  }

  disconnect(): void {
    this.#socket?.destroy()
  }
}
