/**
 * Passes the tokens of detached leases between workers, like an application's job queue. The relay
 * runs in the test's process, which no fault affects.
 */

import { once } from 'node:events'
import { connect, createServer, type Server, type Socket } from 'node:net'
import { createInterface } from 'node:readline'
import type { TokenHandover } from '../../harness/history/token-calls.ts'
import { pick, type Random } from '../../harness/random.ts'

/** The share of tokens that are delivered twice, so that renewals and releases race. */
const DUPLICATE_RATE = 0.3

export class TokenRelay {
  readonly path: string
  readonly #random: Random
  readonly #server: Server
  readonly #sockets = new Set<Socket>()

  private constructor(path: string, random: Random) {
    this.path = path
    this.#random = random
    this.#server = createServer((socket) => this.#serve(socket))
  }

  /** @param path - The path for a new Unix socket. */
  static async start(path: string, random: Random): Promise<TokenRelay> {
    const relay = new TokenRelay(path, random)
    await once(relay.#server.listen(path), 'listening')
    return relay
  }

  async end(): Promise<void> {
    for (const socket of this.#sockets) socket.destroy()
    await once(this.#server.close(), 'close')
  }

  #serve(socket: Socket): void {
    this.#sockets.add(socket)
    // A killed worker resets its connection. The leases whose tokens it had then expire.
    socket.on('close', () => this.#sockets.delete(socket)).on('error', () => {})
    createInterface({ input: socket })
      .on('line', (line) => this.#forward(JSON.parse(line) as TokenHandover, socket))
      .on('error', () => {})
  }

  #forward(handover: TokenHandover, sender: Socket): void {
    const others = [...this.#sockets].filter((socket) => socket !== sender)
    if (others.length === 0) return
    write(pick(this.#random, others), handover)
    if (this.#random() < DUPLICATE_RATE)
      write(pick(this.#random, others), { ...handover, isDuplicate: true })
  }
}

function write(socket: Socket, handover: TokenHandover): void {
  socket.write(`${JSON.stringify(handover)}\n`)
}

/** A worker's connection to the relay. */
export interface RelayConnection {
  /** Sends a token to one or two other workers. */
  send(handover: TokenHandover): void
  end(): void
}

/** @param receive - Is called with each token that another worker has sent. */
export function connectToRelay(
  path: string,
  receive: (handover: TokenHandover) => void,
): RelayConnection {
  const socket = connect(path)
  createInterface({ input: socket }).on('line', (line) =>
    receive(JSON.parse(line) as TokenHandover),
  )
  return {
    send: (handover) => write(socket, handover),
    end: () => void socket.destroy(),
  }
}
