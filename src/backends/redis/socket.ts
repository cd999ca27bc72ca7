/** Connects the sockets of ioredis, whose own connector does not say why it failed. */
import type { Socket } from 'node:net'
import { connect } from 'node:net'
import { connect as connectTls } from 'node:tls'
import { SOCKET } from '../shared/connection-manager.ts'
import { realRuntime } from '../../runtime/runtime.ts'

/** If a server has not answered a TLS handshake after this time, it is asked without TLS. */
const SILENT_MS = 1000

interface SocketOptions {
  readonly path?: string
  readonly host?: string
  readonly port?: number
  readonly family?: number
  readonly tls?: object
}

/** For the option `Connector` of ioredis. */
export class Connector {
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
    const { path, host, port, family, tls } = this.#options
    const options = { ...SOCKET, ...(path ? { path } : { host, port, family }), ...tls } as {
      port: number
    }
    const socket = (this.#socket = tls ? connectTls(options) : connect(options))
    // A caller who waits keeps the process alive. This connection does not.
    socket.unref()
    if (tls) {
      // A Redis without TLS never answers a handshake, because it waits for the end of a line.
      const timer = realRuntime.after(SILENT_MS, () => {
        const plain = connect(options).unref()
        plain.once('data', () =>
          socket.destroy(new Error('it does not support SSL; write redis:// instead of rediss://')),
        )
        // The handshake goes on, and has its own errors.
        plain.on('error', () => {}).end('PING\r\n')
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
