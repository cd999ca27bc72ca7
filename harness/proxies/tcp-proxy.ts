/** TCP proxies that inject network faults between a client and a server. */
import { once } from 'node:events'
import type { Server, Socket } from 'node:net'
import { connect, createServer } from 'node:net'

/** `up`: from the client to the server; `down`: back. */
export type Way = 'up' | 'down' | 'both'
type OneWay = 'up' | 'down'

const ROUND_TRIP_MS = 50

interface Link {
  readonly client: Socket
  readonly server: Socket
  /** Whether data in this direction is withheld. */
  readonly silent: Record<OneWay, boolean>
  /** The delivery time of the last chunk. Later chunks never overtake it. */
  readonly arrivesAt: Record<OneWay, number>
  /** The chunks in flight, in order. */
  readonly underway: Record<OneWay, (() => void)[]>
}

/** The faults of a connection. */
export interface Wire {
  /** Withholds all data. Neither side sees a close or a reset. */
  silence(way?: Way): void

  /** Like `silence`, but only for the connections that are open now. */
  deaden(way?: Way): void

  /**
   * Called for each chunk from a client. If it returns true, the client's connection is reset, and
   * the chunk is delivered to the server at `heal`.
   */
  breaksAt: ((text: string, place: number) => boolean) | undefined

  /** Delays every chunk by `ms`. A `jitter` of 0.5 varies the delay by up to ±50%. */
  slow(ms: number, way?: Way, jitter?: number): void

  /** Ends all faults, and delivers withheld data. */
  heal(): void

  /** Resets all open connections. New connections work. */
  reset(): void

  end(): Promise<void>
}

export class Proxy implements Wire {
  readonly port: number
  readonly #listener: Server
  readonly #wires = new Set<Link>()
  #target: number
  breaksAt: Wire['breaksAt']
  /** Whether data in this direction is withheld on all connections. */
  readonly #silent = { up: false, down: false }
  readonly #delayMs = { up: 0, down: 0 }
  #jitter = 0
  /** The pattern of the next chunk that stalls its connection. */
  #stall: { readonly sign: RegExp; readonly way: OneWay; readonly met: () => void } | undefined
  /** Withheld data, in order. `heal` delivers it, like TCP retransmission after a partition. */
  readonly #kept: (() => void)[] = []

  private constructor(target: number, listener: Server) {
    this.port = (listener.address() as { port: number }).port
    this.#target = target
    this.#listener = listener
    listener.on('connection', (client) => this.#take(client))
  }

  static async start(targetPort: number): Promise<Proxy> {
    const listener = createServer()
    listener.listen(0, '127.0.0.1')
    await once(listener, 'listening')
    return new Proxy(targetPort, listener)
  }

  /** The number of open connections to the server. */
  get connectionCount(): number {
    return this.#wires.size
  }

  silence(way: Way = 'both'): void {
    if (way !== 'down') this.#silent.up = true
    if (way !== 'up') this.#silent.down = true
  }

  deaden(way: Way = 'both'): void {
    for (const { silent } of this.#wires) {
      if (way !== 'down') silent.up = true
      if (way !== 'up') silent.down = true
    }
  }

  /**
   * Withholds the next matching chunk, and all later data on its connection, until `heal`. Other
   * connections are unaffected. Resolves when a chunk matches.
   */
  stall(sign: RegExp, way: OneWay): Promise<void> {
    return new Promise((met) => (this.#stall = { sign, way, met }))
  }

  slow(ms: number, way: Way = 'both', jitter = 0): void {
    this.#jitter = jitter
    if (way !== 'down') this.#delayMs.up = ms
    if (way !== 'up') this.#delayMs.down = ms
  }

  heal(): void {
    this.#silent.up = this.#silent.down = false
    this.#delayMs.up = this.#delayMs.down = 0
    this.#stall = undefined
    for (const { silent } of this.#wires) silent.up = silent.down = false
    for (const arrive of this.#kept.splice(0)) arrive()
  }

  reset(): void {
    for (const { client, server } of this.#wires) {
      // Node.js cannot reset a socket whose shutdown is in flight. It would never close the handle,
      // and would spin forever when the process exits.
      if (client.writableEnded) client.destroy()
      else client.resetAndDestroy()
      server.destroy()
    }
  }

  /** Redirects the proxy to another server, and resets open connections. */
  leadTo(targetPort: number): void {
    this.leadNewTo(targetPort)
    this.reset()
  }

  /** Redirects new connections to another server. Open connections stay. */
  leadNewTo(targetPort: number): void {
    this.#target = targetPort
  }

  async end(): Promise<void> {
    this.#listener.close()
    for (const { client, server } of this.#wires) {
      client.destroy()
      server.destroy()
    }
    await once(this.#listener, 'close')
  }

  #take(client: Socket): void {
    const server = connect(this.#target, '127.0.0.1')
    const wire: Link = {
      client,
      server,
      silent: { up: false, down: false },
      arrivesAt: { up: 0, down: 0 },
      underway: { up: [], down: [] },
    }
    this.#wires.add(wire)
    const end = (): void => {
      this.#wires.delete(wire)
      client.destroy()
      server.destroy()
    }
    client.on('error', end).on('close', end).setNoDelay(true)
    server.on('error', end).on('close', end).setNoDelay(true)
    client.on('data', (bytes) => this.#pass('up', wire, bytes))
    server.on('data', (bytes) => this.#pass('down', wire, bytes))
  }

  #pass(way: OneWay, wire: Link, bytes: Buffer): void {
    const to = way === 'up' ? wire.server : wire.client
    const arrive = (): void => void (to.writable && to.write(bytes))
    if (way === 'up' && this.breaksAt?.(bytes.toString('latin1'), 0)) {
      this.#kept.push(() => {
        wire.server.write(bytes)
        // The client's kernel retransmits the close one round trip after the chunk is delivered.
        setTimeout(() => wire.server.end(), ROUND_TRIP_MS)
      })
      // Keep the server's side open when the client's side closes.
      wire.client.removeAllListeners('close').resetAndDestroy()
      return
    }
    if (this.#stall?.way === way && this.#stall.sign.test(bytes.toString('latin1'))) {
      wire.silent[way] = true
      this.#stall.met()
      this.#stall = undefined
    }
    if (this.#silent[way] || wire.silent[way]) return void this.#kept.push(arrive)
    const now = performance.now()
    const delayMs = this.#delayMs[way] * (1 + this.#jitter * (2 * Math.random() - 1))
    wire.arrivesAt[way] = Math.max(wire.arrivesAt[way], now + delayMs)
    if (wire.arrivesAt[way] <= now && wire.underway[way].length === 0) return arrive()
    // Timers with different delays that are due together fire in any order. Each timer therefore
    // delivers the oldest chunk, which preserves the order.
    wire.underway[way].push(arrive)
    setTimeout(() => wire.underway[way].shift()!(), wire.arrivesAt[way] - now)
  }
}

/** The proxies between one client and several servers. Each fault affects all of them. */
export class Cable implements Wire {
  readonly #proxies: readonly Proxy[]

  private constructor(proxies: readonly Proxy[]) {
    this.#proxies = proxies
  }

  static async start(targetPorts: readonly number[]): Promise<Cable> {
    return new Cable(await Promise.all(targetPorts.map((port) => Proxy.start(port))))
  }

  get ports(): readonly number[] {
    return this.#proxies.map(({ port }) => port)
  }

  /** The callback's `place` is the index of the proxy. */
  set breaksAt(check: Wire['breaksAt']) {
    for (const [place, proxy] of this.#proxies.entries())
      proxy.breaksAt = check && ((text) => check(text, place))
  }

  /** Redirects the proxies to the same number of other servers, and resets open connections. */
  leadTo(targetPorts: readonly number[]): void {
    for (const [place, proxy] of this.#proxies.entries()) proxy.leadTo(targetPorts[place]!)
  }

  /** Redirects new connections only. */
  leadNewTo(targetPorts: readonly number[]): void {
    for (const [place, proxy] of this.#proxies.entries()) proxy.leadNewTo(targetPorts[place]!)
  }

  silence(way?: Way): void {
    for (const proxy of this.#proxies) proxy.silence(way)
  }

  deaden(way?: Way): void {
    for (const proxy of this.#proxies) proxy.deaden(way)
  }

  slow(ms: number, way?: Way, jitter?: number): void {
    for (const proxy of this.#proxies) proxy.slow(ms, way, jitter)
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
