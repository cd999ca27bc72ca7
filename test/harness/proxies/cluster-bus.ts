/** Partitions the bus of a Redis Cluster, on which its nodes gossip, vote and forward messages. */

import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net'

/** Where the first message of a link has its sender's node ID. See `clusterMsg` in Redis. */
const SENDER_RANGE = [40, 80] as const

/** One proxy in front of each node. All links come from one address, so node IDs tell them apart. */
export class ClusterBus {
  /** The nodes whose messages are dropped, in both directions. */
  readonly #isolatedIds = new Set<string>()
  readonly #listeners: Server[] = []

  /** Returns the port that the node must announce in place of `busPort`. */
  async addNode(id: string, busPort: number): Promise<number> {
    const listener = createServer((sender) => this.#accept(sender, id, busPort))
    this.#listeners.push(listener)
    await once(listener.listen(0, '127.0.0.1'), 'listening')
    return (listener.address() as AddressInfo).port
  }

  isolate(id: string): void {
    this.#isolatedIds.add(id)
  }

  /** The links end with their nodes. */
  end(): void {
    for (const listener of this.#listeners) listener.close()
  }

  #accept(sender: Socket, receiverId: string, busPort: number): void {
    const receiver = connect(busPort, '127.0.0.1')
    let senderId = ''
    sender.once('data', (bytes: Buffer) => (senderId = bytes.toString('latin1', ...SENDER_RANGE)))
    const forward = (from: Socket, to: Socket): void => {
      from.setNoDelay(true).on('data', (bytes) => {
        if (!this.#isolatedIds.has(senderId) && !this.#isolatedIds.has(receiverId)) to.write(bytes)
      })
      for (const event of ['error', 'close']) from.on(event, () => to.destroy())
    }
    forward(sender, receiver)
    forward(receiver, sender)
  }
}
