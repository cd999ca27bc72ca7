/**
 * Batches concurrent transactions into one etcd call, because each call waits for a disk sync on
 * the cluster.
 *
 * etcd evaluates the comparisons of all nested transactions before it applies any write. Two
 * acquires for the same lock must therefore never share a batch: both would see an empty queue, and
 * both would be granted.
 */

import { nextTick } from '../../../runtime/next-tick.ts'
import type { EtcdClient } from './client.ts'
import { hasGrpcStatus, isTransient } from './errors.ts'
import type { Message, MessageInit } from './rpc.ts'

/**
 * The maximum number of transactions in a batch: half of etcd's default `--max-txn-ops`, which
 * leaves room for each transaction's own operations.
 */
const MAX_BATCH_SIZE = 64
/** The maximum number of calls in flight. Further transactions wait for the next batch. */
const MAX_IN_FLIGHT = 4

interface PendingTransaction {
  readonly transaction: MessageInit<'TxnRequest'>
  readonly resolve: (response: Message<'TxnResponse'> | undefined) => void
  readonly reject: (error: unknown) => void
}

export class TransactionBatcher {
  readonly #client: EtcdClient
  readonly #maxInFlight: number
  #pending: PendingTransaction[] = []
  #inFlightCount = 0
  readonly #flushCallback = (): void => this.#flush()

  constructor(client: EtcdClient, maxInFlight: number = MAX_IN_FLIGHT) {
    this.#maxInFlight = maxInFlight
    this.#client = client
  }

  /**
   * Queues a transaction for the next batch.
   *
   * @returns The response, or `undefined` if nothing was applied because a lease has expired.
   * @throws EtcdError. With `unavailable`, the transaction may have been applied; otherwise it was
   *   not.
   */
  send(transaction: MessageInit<'TxnRequest'>): Promise<Message<'TxnResponse'> | undefined> {
    return new Promise((resolve, reject) => {
      if (this.#pending.length === 0) nextTick(this.#flushCallback)
      this.#pending.push({ transaction, resolve, reject })
    })
  }

  /** Like `send`, but in a call of its own, so that its writes get a revision of their own. */
  sendAlone(transaction: MessageInit<'TxnRequest'>): Promise<Message<'TxnResponse'> | undefined> {
    return new Promise(
      (resolve, reject) => void this.#sendBatch([{ transaction, resolve, reject }]),
    )
  }

  #flush(): void {
    while (this.#pending.length > 0 && this.#inFlightCount < this.#maxInFlight) {
      this.#inFlightCount += 1
      void this.#sendBatch(this.#pending.splice(0, countBatchable(this.#pending))).finally(() => {
        this.#inFlightCount -= 1
        this.#flush()
      })
    }
  }

  async #sendBatch(batch: readonly PendingTransaction[]): Promise<void> {
    const [first, ...others] = batch as readonly [PendingTransaction, ...PendingTransaction[]]
    try {
      if (others.length === 0)
        return first.resolve(await this.#client.call('Txn', first.transaction))
      const success = batch.map(
        ({ transaction }) => extractSingleRangeOp(transaction) ?? { requestTxn: transaction },
      )
      const { responses, header } = await this.#client.call('Txn', { success })
      for (const [index, response] of responses.entries())
        batch[index]!.resolve({
          header,
          succeeded: response.responseTxn?.succeeded ?? true,
          responses: response.responseTxn?.responses ?? [response],
        })
    } catch (error) {
      // One transaction may have failed the batch (too large, or its lease expired), so retry each
      // one separately.
      if (others.length > 0 && !isTransient(error))
        await Promise.all(batch.map((pending) => this.#sendBatch([pending])))
      else if (hasGrpcStatus(error, 'notFound')) first.resolve(undefined)
      else for (const { reject } of batch) reject(error)
    }
  }
}

/**
 * Returns how many of the first transactions can share a batch. Each key is written at most once,
 * because a conditional put would otherwise recreate a key that the same batch has deleted.
 */
function countBatchable(pending: readonly PendingTransaction[]): number {
  if (pending.length === 1) return 1
  const writtenKeys = new Set<string>()
  let count = 0
  for (const { transaction } of pending) {
    if (count === MAX_BATCH_SIZE) break
    for (const op of transaction.success ?? []) {
      const key = (op.requestPut ?? op.requestDeleteRange)?.key?.toString('latin1')
      if (key === undefined) continue
      // A transaction that repeats its own key goes alone, and etcd rejects it.
      if (writtenKeys.has(key)) return Math.max(count, 1)
      writtenKeys.add(key)
    }
    count += 1
  }
  return count
}

/**
 * Returns the range operation of a transaction that is a single unconditional read, so that a batch
 * can include it without nesting. etcd treats every nested transaction as a write, which all
 * members must persist and apply.
 */
function extractSingleRangeOp({
  compare,
  success = [],
}: MessageInit<'TxnRequest'>): (typeof success)[number] | undefined {
  return !compare && success.length === 1 && success[0]!.requestRange ? success[0] : undefined
}
