/** A host name with one loopback address for each of several servers, like a headless service. */

import dns from 'node:dns'
import { once } from 'node:events'
import { connect, createServer, type Server, type Socket } from 'node:net'
import { afterAll, vi } from 'vitest'
import { freePort } from '../../harness/servers/free-port.ts'

/** Only Linux routes all of 127.0.0.0/8 to the loopback interface. */
export const HAS_LOOPBACK_RANGE: boolean = process.platform === 'linux'

const hostNames = new Map<string, HostName>()
const { lookup } = dns
const fakeLookup = vi
  .spyOn(dns, 'lookup')
  .mockImplementation((host: string, ...rest: unknown[]) => {
    const records = hostNames.get(host)?.records.map((address) => ({ address, family: 4 }))
    if (records) process.nextTick(rest.at(-1) as () => void, null, records)
    else Reflect.apply(lookup, dns, [host, ...rest])
  })
afterAll(() => fakeLookup.mockRestore())

export class HostName {
  /** A name below `service.test`. */
  readonly host: string = `n${hostNames.size}.service.test`
  readonly port: number
  /** The address of each server. */
  readonly ips: string[] = []
  /** What a lookup returns. Initially, all of `ips`. */
  records: readonly string[] = this.ips
  readonly #listeners: Server[] = []
  readonly #sockets: Socket[] = []
  readonly #hungIps = new Set<string>()

  private constructor(port: number) {
    this.port = port
    hostNames.set(this.host, this)
  }

  /** @param targetPorts - The ports of the servers on 127.0.0.1. */
  static async start(targetPorts: readonly number[]): Promise<HostName> {
    const name = new HostName(await freePort())
    for (const targetPort of targetPorts) await name.#forwardTo(targetPort)
    return name
  }

  /** `host:port`, for a URL. */
  get authority(): string {
    return `${this.host}:${this.port}`
  }

  /** Makes a server accept connections, but never reply. */
  hang(index: number): void {
    this.#hungIps.add(this.ips[index]!)
  }

  end(): void {
    for (const listener of this.#listeners) listener.close()
    for (const socket of this.#sockets) socket.destroy()
  }

  async #forwardTo(targetPort: number): Promise<void> {
    const ip = `127.0.0.${this.ips.length + 2}`
    this.ips.push(ip)
    const relay = (from: Socket, to: Socket): void => {
      this.#sockets.push(from)
      from.on('data', (bytes) => this.#hungIps.has(ip) || to.write(bytes))
      from.on('close', () => this.#hungIps.has(ip) || to.end())
      // An error is followed by `close`.
      from.on('error', () => {})
    }
    const listener = createServer({ noDelay: true }, (client) => {
      const server = connect({ port: targetPort, host: '127.0.0.1', noDelay: true })
      relay(client, server)
      relay(server, client)
    })
    this.#listeners.push(listener)
    await once(listener.listen(this.port, ip), 'listening')
  }
}
