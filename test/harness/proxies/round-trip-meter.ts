/**
 * A TCP proxy that counts sequential round trips: how often a client would pay the latency of a slow
 * network. It withholds the requests of all connections until the clients have nothing more to
 * send, and then forwards them together. Each such wave that gets a reply is one round trip.
 *
 * A busy machine can split a wave in two, so take the least of a few counts.
 */

import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { setImmediate, setTimeout as sleep } from 'node:timers/promises'

/** The silence that ends a wave. */
const WAVE_GAP_MS = 3
/** The silence after which the clients are taken to have finished their work in the background. */
const IDLE_MS = 15

const HTTP2_HEADER_BYTES = 9
/** RST_STREAM, SETTINGS, PING and WINDOW_UPDATE, from section 6 of RFC 9113. */
const HTTP2_HOUSEKEEPING_TYPES: ReadonlySet<number> = new Set([3, 4, 6, 8])

export class RoundTripMeter {
  /** The total since the start. */
  roundTrips = 0
  readonly #listener = createServer((client) => this.#accept(client))
  readonly #target: URL
  readonly #sockets = new Set<Socket>()
  readonly #withheld: (() => void)[] = []
  /** The number of the latest wave. One without a reply passes its number on to the next. */
  #wave = 0
  #chunkCount = 0

  private constructor(target: URL) {
    this.#target = target
  }

  /** @param url - That of a server on this machine. */
  static async start(url: string): Promise<RoundTripMeter> {
    const meter = new RoundTripMeter(new URL(url))
    await once(meter.#listener.listen(0, '127.0.0.1'), 'listening')
    return meter
  }

  /** The server's URL, with the port of the proxy. */
  get url(): string {
    const url = new URL(this.#target)
    url.port = String((this.#listener.address() as AddressInfo).port)
    return url.href
  }

  /** Resolves when no data has crossed the proxy for a while. */
  async waitUntilIdle(): Promise<void> {
    do await this.#waitForSilence(IDLE_MS)
    while (this.#withheld.length > 0)
  }

  async end(): Promise<void> {
    this.#listener.close()
    for (const socket of this.#sockets) socket.destroy()
    await once(this.#listener, 'close')
  }

  #accept(client: Socket): void {
    const server = connect(Number(this.#target.port), '127.0.0.1')
    for (const socket of [client, server]) {
      this.#sockets.add(socket)
      // A `close` event follows each error, and ends the other side.
      socket.setNoDelay().on('error', () => {})
      socket.on('close', () => this.#sockets.delete(socket))
    }
    let lastWave = 0
    client.on('data', (bytes: Buffer) => {
      const isRequest = !isHttp2Housekeeping(bytes)
      const forward = (): void => {
        if (isRequest) lastWave = this.#wave
        server.write(bytes)
      }
      if (isRequest || this.#withheld.length > 0) this.#withhold(forward)
      else forward()
    })
    server.on('data', (bytes: Buffer) => {
      this.#chunkCount += 1
      if (!isHttp2Housekeeping(bytes)) this.roundTrips = Math.max(this.roundTrips, lastWave)
      client.write(bytes)
    })
    client.on('close', () => this.#withhold(() => server.end()))
    server.on('close', () => client.end())
  }

  #withhold(forward: () => void): void {
    this.#chunkCount += 1
    if (this.#withheld.push(forward) === 1) void this.#forwardWave()
  }

  async #forwardWave(): Promise<void> {
    await this.#waitForSilence(WAVE_GAP_MS)
    this.#wave = this.roundTrips + 1
    this.#chunkCount += 1
    for (const forward of this.#withheld.splice(0)) forward()
  }

  async #waitForSilence(ms: number): Promise<void> {
    for (let seen = -1; seen !== this.#chunkCount;) {
      seen = this.#chunkCount
      await sleep(ms)
      // After a stall of this process, the timer fires before the sockets have been read.
      await setImmediate()
    }
  }
}

/**
 * Whether a chunk has only frames that nobody waits for. etcd pings its client during a request,
 * and the client's acknowledgement must not count as the next request.
 */
function isHttp2Housekeeping(bytes: Buffer): boolean {
  let offset = 0
  while (
    offset + HTTP2_HEADER_BYTES <= bytes.length &&
    HTTP2_HOUSEKEEPING_TYPES.has(bytes.readUInt8(offset + 3))
  )
    offset += HTTP2_HEADER_BYTES + bytes.readUIntBE(offset, 3)
  return offset === bytes.length
}
