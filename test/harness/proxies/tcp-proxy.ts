/** TCP proxies that inject network faults between a client and a server. */

import { once } from 'node:events'
import { connect, createServer, type Server, type Socket } from 'node:net'

/** `up`: from the client to the server; `down`: back. */
export type Direction = 'up' | 'down' | 'both'
type SingleDirection = 'up' | 'down'

const ROUND_TRIP_MS = 50

interface Connection {
  readonly client: Socket
  readonly server: Socket
  /** Whether data in this direction is withheld. */
  readonly isBlackholed: Record<SingleDirection, boolean>
  /** The delivery time of the last chunk. Later chunks never overtake it. */
  readonly arrivesAt: Record<SingleDirection, number>
  /** The chunks in flight, in order. */
  readonly inFlight: Record<SingleDirection, (() => void)[]>
}

/** The faults of a connection. */
export interface FaultProxy {
  /** Withholds all data. Neither side sees a close or a reset. */
  blackhole(direction?: Direction): void

  /** Like `blackhole`, but only for the connections that are open now. */
  blackholeOpen(direction?: Direction): void

  /**
   * Called for each chunk from a client. If it returns true, the client's connection is reset, and
   * the chunk is delivered to the server at `heal`.
   */
  resetWhen: ((text: string, index: number) => boolean) | undefined

  /** Delays every chunk by `ms`. A `jitter` of 0.5 varies the delay by up to ±50%. */
  delay(ms: number, direction?: Direction, jitter?: number): void

  /** Ends all faults, and delivers withheld data. */
  heal(): void

  /** Resets all open connections. New connections work. */
  reset(): void

  end(): Promise<void>
}

export class TcpProxy implements FaultProxy {
  readonly port: number
  readonly #listener: Server
  readonly #connections = new Set<Connection>()
  #target: number
  resetWhen: FaultProxy['resetWhen']
  /** Whether data in this direction is withheld on all connections. */
  readonly #isBlackholed = { up: false, down: false }
  readonly #delayMs = { up: 0, down: 0 }
  #jitter = 0
  /** The pattern of the next chunk that stalls its connection. */
  #stall:
    | {
        readonly pattern: RegExp
        readonly direction: SingleDirection
        readonly onMatch: () => void
      }
    | undefined
  /** Withheld data, in order. `heal` delivers it, like TCP retransmission after a partition. */
  readonly #withheld: (() => void)[] = []

  private constructor(target: number, listener: Server) {
    this.port = (listener.address() as { port: number }).port
    this.#target = target
    this.#listener = listener
    listener.on('connection', (client) => this.#accept(client))
  }

  static async start(targetPort: number): Promise<TcpProxy> {
    const listener = createServer()
    listener.listen(0, '127.0.0.1')
    await once(listener, 'listening')
    return new TcpProxy(targetPort, listener)
  }

  /** The number of open connections to the server. */
  get connectionCount(): number {
    return this.#connections.size
  }

  blackhole(direction: Direction = 'both'): void {
    if (direction !== 'down') this.#isBlackholed.up = true
    if (direction !== 'up') this.#isBlackholed.down = true
  }

  blackholeOpen(direction: Direction = 'both'): void {
    for (const { isBlackholed } of this.#connections) {
      if (direction !== 'down') isBlackholed.up = true
      if (direction !== 'up') isBlackholed.down = true
    }
  }

  /**
   * Withholds the next matching chunk, and all later data on its connection, until `heal`. Other
   * connections are unaffected. Resolves when a chunk matches.
   */
  stall(pattern: RegExp, direction: SingleDirection): Promise<void> {
    return new Promise((onMatch) => (this.#stall = { pattern, direction, onMatch }))
  }

  delay(ms: number, direction: Direction = 'both', jitter = 0): void {
    this.#jitter = jitter
    if (direction !== 'down') this.#delayMs.up = ms
    if (direction !== 'up') this.#delayMs.down = ms
  }

  heal(): void {
    this.#isBlackholed.up = this.#isBlackholed.down = false
    this.#delayMs.up = this.#delayMs.down = 0
    this.#stall = undefined
    for (const { isBlackholed } of this.#connections) isBlackholed.up = isBlackholed.down = false
    for (const deliver of this.#withheld.splice(0)) deliver()
  }

  reset(): void {
    for (const { client, server } of this.#connections) {
      // Node.js cannot reset a socket whose shutdown is in flight. It would never close the handle,
      // and would spin forever when the process exits.
      if (client.writableEnded) client.destroy()
      else client.resetAndDestroy()
      server.destroy()
    }
  }

  /** Redirects the proxy to another server, and resets open connections. */
  redirect(targetPort: number): void {
    this.redirectNew(targetPort)
    this.reset()
  }

  /** Redirects new connections to another server. Open connections stay. */
  redirectNew(targetPort: number): void {
    this.#target = targetPort
  }

  async end(): Promise<void> {
    this.#listener.close()
    for (const { client, server } of this.#connections) {
      client.destroy()
      server.destroy()
    }
    await once(this.#listener, 'close')
  }

  #accept(client: Socket): void {
    const server = connect(this.#target, '127.0.0.1')
    const connection: Connection = {
      client,
      server,
      isBlackholed: { up: false, down: false },
      arrivesAt: { up: 0, down: 0 },
      inFlight: { up: [], down: [] },
    }
    this.#connections.add(connection)
    const end = (): void => {
      this.#connections.delete(connection)
      client.destroy()
      server.destroy()
    }
    client.on('error', end).on('close', end).setNoDelay(true)
    server.on('error', end).on('close', end).setNoDelay(true)
    client.on('data', (bytes: Buffer) => this.#forward('up', connection, bytes))
    server.on('data', (bytes: Buffer) => this.#forward('down', connection, bytes))
  }

  #forward(direction: SingleDirection, connection: Connection, bytes: Buffer): void {
    const to = direction === 'up' ? connection.server : connection.client
    const deliver = (): void => void (to.writable && to.write(bytes))
    if (direction === 'up' && this.resetWhen?.(bytes.toString('latin1'), 0)) {
      this.#withheld.push(() => {
        connection.server.write(bytes)
        // The client's kernel retransmits the close one round trip after the chunk is delivered.
        setTimeout(() => connection.server.end(), ROUND_TRIP_MS)
      })
      // Keep the server's side open when the client's side closes.
      connection.client.removeAllListeners('close').resetAndDestroy()
      return
    }
    if (
      this.#stall?.direction === direction &&
      this.#stall.pattern.test(bytes.toString('latin1'))
    ) {
      connection.isBlackholed[direction] = true
      this.#stall.onMatch()
      this.#stall = undefined
    }
    if (this.#isBlackholed[direction] || connection.isBlackholed[direction])
      return void this.#withheld.push(deliver)
    const now = performance.now()
    const delayMs = this.#delayMs[direction] * (1 + this.#jitter * (2 * Math.random() - 1))
    connection.arrivesAt[direction] = Math.max(connection.arrivesAt[direction], now + delayMs)
    if (connection.arrivesAt[direction] <= now && connection.inFlight[direction].length === 0)
      return deliver()
    // Timers with different delays that are due together fire in any order. Each timer therefore
    // delivers the oldest chunk, which preserves the order.
    connection.inFlight[direction].push(deliver)
    setTimeout(
      () => connection.inFlight[direction].shift()!(),
      connection.arrivesAt[direction] - now,
    )
  }
}

/** The proxies between one client and several servers. Each fault affects all of them. */
export class ProxyGroup implements FaultProxy {
  readonly #proxies: readonly TcpProxy[]

  private constructor(proxies: readonly TcpProxy[]) {
    this.#proxies = proxies
  }

  static async start(targetPorts: readonly number[]): Promise<ProxyGroup> {
    return new ProxyGroup(await Promise.all(targetPorts.map((port) => TcpProxy.start(port))))
  }

  get ports(): readonly number[] {
    return this.#proxies.map(({ port }) => port)
  }

  /** The callback's `index` is the index of the proxy. */
  set resetWhen(check: FaultProxy['resetWhen']) {
    for (const [index, proxy] of this.#proxies.entries())
      proxy.resetWhen = check && ((text) => check(text, index))
  }

  /** Redirects the proxies to the same number of other servers, and resets open connections. */
  redirect(targetPorts: readonly number[]): void {
    for (const [index, proxy] of this.#proxies.entries()) proxy.redirect(targetPorts[index]!)
  }

  /** Redirects new connections only. */
  redirectNew(targetPorts: readonly number[]): void {
    for (const [index, proxy] of this.#proxies.entries()) proxy.redirectNew(targetPorts[index]!)
  }

  blackhole(direction?: Direction): void {
    for (const proxy of this.#proxies) proxy.blackhole(direction)
  }

  blackholeOpen(direction?: Direction): void {
    for (const proxy of this.#proxies) proxy.blackholeOpen(direction)
  }

  delay(ms: number, direction?: Direction, jitter?: number): void {
    for (const proxy of this.#proxies) proxy.delay(ms, direction, jitter)
  }

  heal(): void {
    for (const proxy of this.#proxies) proxy.heal()
  }

  reset(): void {
    for (const proxy of this.#proxies) proxy.reset()
  }

  async end(): Promise<void> {
    await Promise.all(this.#proxies.map((proxy) => proxy.end()))
  }
}
