/**
 * Sends transactions to etcd. Those that are asked for at the same time travel together, because each request waits for the disks of the
 * cluster.
 *
 * Etcd checks the conditions of all of them before it writes anything. So two joins of one name must never be in one request.
 * Otherwise: 1. both find nobody there;  2. both hold.
 */
import { nextTick } from '../../runtime/next-tick.ts'
import type { EtcdClient } from './client.ts'
import { EtcdError, GRPC, mayPass } from './errors.ts'
import type { Message, Sent } from './rpc.ts'

/** Half of the steps that etcd allows by default, because each transaction has steps of its own. */
const TOGETHER_MAX = 64
/** The largest number of requests on their way. Transactions that are asked for meanwhile go together with the next one. */
const FLYING_MAX = 4

interface PendingTransaction {
  readonly transaction: Sent<'TxnRequest'>
  readonly resolve: (answer: Message<'TxnResponse'> | undefined) => void
  readonly reject: (error: unknown) => void
}

export class Requests {
  readonly #client: EtcdClient
  #pending: PendingTransaction[] = []
  #flying = 0
  readonly #sendLater = (): void => this.#sendAll()

  constructor(client: EtcdClient) {
    this.#client = client
  }

  /**
   * @returns `undefined`: nothing was done, because a lease has ended
   * @throws EtcdError `unavailable`: nobody knows what was done; with other codes, nothing was
   */
  ask(transaction: Sent<'TxnRequest'>): Promise<Message<'TxnResponse'> | undefined> {
    return new Promise((resolve, reject) => {
      if (this.#pending.length === 0) nextTick(this.#sendLater)
      this.#pending.push({ transaction, resolve, reject })
    })
  }

  #sendAll(): void {
    while (this.#pending.length > 0 && this.#flying < FLYING_MAX) {
      this.#flying += 1
      void this.#send(this.#pending.splice(0, TOGETHER_MAX)).finally(() => {
        this.#flying -= 1
        this.#sendAll()
      })
    }
  }

  async #send(batch: readonly PendingTransaction[]): Promise<void> {
    const [first, ...others] = batch as readonly [PendingTransaction, ...PendingTransaction[]]
    try {
      if (others.length === 0)
        return first.resolve(await this.#client.call('Txn', first.transaction))
      const success = batch.map(({ transaction }) => readOf(transaction) ?? { transaction })
      const { outcomes, header } = await this.#client.call('Txn', { success })
      for (const [index, outcome] of outcomes.entries())
        batch[index]!.resolve({
          succeeded: true,
          outcomes: [outcome],
          ...outcome.transaction,
          header,
        })
    } catch (error) {
      // One of them may be the reason: it is too large, or its lease is gone. So each one is sent by itself.
      if (others.length > 0 && !mayPass(error))
        await Promise.all(batch.map((each) => this.#send([each])))
      else if (error instanceof EtcdError && error.grpc === GRPC.notFound) first.resolve(undefined)
      else for (const { reject } of batch) reject(error)
    }
  }
}

/** The step of a transaction that is only a read. Etcd takes each nested transaction for a write: all members save it, and carry it out. */
function readOf({
  compare,
  success = [],
}: Sent<'TxnRequest'>): (typeof success)[number] | undefined {
  return !compare && success.length === 1 && success[0]!.range ? success[0] : undefined
}
