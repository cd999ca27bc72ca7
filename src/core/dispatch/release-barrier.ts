import { getQueueName } from '../../command.ts'
import type { Command } from '../../contract.ts'
import { LinkedList } from '../../util/linked-list.ts'

interface OrderedCall {
  readonly command: Command | undefined
  readonly isSettled: boolean
}

/** The unsettled releases of one name, and the commands that wait for them, in call order. */
interface Chain<T> {
  readonly calls: LinkedList<T>
  blockedCount: number
}

/**
 * Makes a command observe the releases that were called before it, even if they were not awaited.
 * Backends only order the commands within one batch, so `release(); tryAcquire()` could otherwise
 * find the lock still held.
 *
 * A blocking `acquire` simply queues behind the holder. It is held back only if an earlier command
 * for its name is, so that hand-overs do not pay for an additional round trip.
 */
export class ReleaseBarrier<T extends OrderedCall> {
  readonly #chains = new Map<string, Chain<T>>()
  readonly #onUnblocked: (call: T) => void

  constructor(onUnblocked: (call: T) => void) {
    this.#onUnblocked = onUnblocked
  }

  /** Registers a call. If this returns `true`, the call must wait for `onUnblocked`. */
  add(call: T): boolean {
    const { command } = call
    if (!command || command.op === 'renew') return false
    if (command.op === 'release') {
      const chain = this.#chains.get(command.ref.name) ?? {
        calls: new LinkedList<T>(),
        blockedCount: 0,
      }
      if (chain.calls.size === 0) this.#chains.set(command.ref.name, chain)
      chain.calls.push(call)
      return false
    }
    const chain = this.#chains.size > 0 ? this.#chains.get(getQueueName(command)) : undefined
    const isBlockingAcquire = command.op === 'acquire' && command.request.blocking
    if (!chain || (isBlockingAcquire && chain.blockedCount === 0)) return false
    chain.calls.push(call)
    chain.blockedCount += 1
    return true
  }

  /** Unblocks the calls that no longer follow an unsettled release. */
  handleReleaseSettled(name: string): void {
    const chain = this.#chains.get(name)
    if (!chain) return
    for (let node = chain.calls.first; node; node = chain.calls.first) {
      const { command, isSettled } = node.value
      const isRelease = command?.op === 'release'
      if (isRelease && !isSettled) return
      chain.calls.remove(node)
      if (isRelease) continue
      chain.blockedCount -= 1
      if (!isSettled) this.#onUnblocked(node.value)
    }
    this.#chains.delete(name)
  }
}
