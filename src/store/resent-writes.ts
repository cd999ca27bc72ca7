import type { Command } from '../contract.ts'
import type { Runtime } from '../runtime/runtime.ts'
import { type AppliedCommand, isDetached } from './commands.ts'
import type { WorkingCopy } from './working-copy.ts'

const RECEIPT_LENGTH = 8
/** Every write carries the receipts, and a store may bill by size. */
const MAX_RECEIPTS = 16

/**
 * Keeps the results of one document's releases right if the store's SDK resends writes.
 *
 * A resent write conflicts with its own first copy, so the store returns `false` although the write
 * was applied. Repeating the round is harmless, except that a release no longer finds its request.
 */
export class ResentWrites {
  readonly #runtime: Runtime
  /** Releases that found their request in a consistent read. No other client can release it. */
  readonly #confirmed = new WeakSet<Command>()
  /** The other releases and force releases store a random receipt along with the removal. */
  readonly #receipts = new WeakMap<Command, string>()

  constructor(runtime: Runtime) {
    this.#runtime = runtime
  }

  /** Records the removals that are about to be written, and returns the copy to write. */
  recordWrite(applied: readonly AppliedCommand[], copy: WorkingCopy): WorkingCopy {
    let { base } = copy
    for (const { command, result } of applied) {
      if (result !== true || this.hasRemovedRequest(command, copy)) continue
      const isOwn = command.op === 'release' && !isDetached(command.ref.ownerToken, base.table)
      if (isOwn && copy.source === 'consistent-read') {
        this.#confirmed.add(command)
        continue
      }
      const receipt = this.#receipts.get(command) ?? this.#runtime.token().slice(0, RECEIPT_LENGTH)
      this.#receipts.set(command, receipt)
      const receipts = `${base.receipts ?? ''}${receipt}`.slice(-MAX_RECEIPTS * RECEIPT_LENGTH)
      base = { ...base, receipts }
    }
    return { ...copy, base }
  }

  /** Whether a command must report success, even if its request is missing from this copy. */
  hasRemovedRequest(command: Command, { base }: WorkingCopy): boolean {
    const receipt = this.#receipts.get(command)
    const isStored = receipt !== undefined && base.receipts?.includes(receipt) === true
    return isStored || this.#confirmed.has(command)
  }
}
