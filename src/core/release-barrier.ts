import type { Command } from '../contract.ts'
import { getQueueName } from '../util/command.ts'

/** The unanswered releases of one name, and the commands that wait for them, in call order. */
interface Chain<T> {
  first: Link<T> | undefined
  last: Link<T>
  blockedCount: number
}

interface Link<T> {
  readonly item: T
  readonly isRelease: boolean
  next: Link<T> | undefined
}

/**
 * Makes a command observe the releases that were called before it, even if they were not awaited.
 * Backends only order the commands within one batch, so `release(); tryAcquire()` could otherwise
 * find the lock still held.
 *
 * A blocking `acquire` simply queues behind the holder. It is held back only if an earlier command
 * for its name is, so that hand-overs do not pay for an additional round trip.
 */
export class ReleaseBarrier<T extends { readonly isSettled: boolean }> {
  readonly #chains = new Map<string, Chain<T>>()
  readonly #onUnblocked: (item: T) => void

  constructor(onUnblocked: (item: T) => void) {
    this.#onUnblocked = onUnblocked
  }

  /** Registers a command. If this returns `true`, it must wait for `onUnblocked`. */
  add(command: Command, item: T): boolean {
    const isRelease = command.op === 'release'
    if (command.op === 'renew' || (!isRelease && this.#chains.size === 0)) return false
    const name = getQueueName(command)
    const chain = this.#chains.get(name)
    const link = { item, isRelease, next: undefined }
    if (!chain) {
      if (isRelease) this.#chains.set(name, { first: link, last: link, blockedCount: 0 })
      return false
    }
    if (command.op === 'acquire' && command.request.blocking && chain.blockedCount === 0)
      return false
    chain.last.next = link
    chain.last = link
    if (!isRelease) chain.blockedCount += 1
    return !isRelease
  }

  /** Unblocks the commands that no longer follow an unsettled release. */
  handleReleaseSettled(name: string): void {
    const chain = this.#chains.get(name)
    if (!chain) return
    for (let link = chain.first; link; link = chain.first) {
      if (link.isRelease && !link.item.isSettled) return
      chain.first = link.next
      if (link.isRelease) continue
      chain.blockedCount -= 1
      if (!link.item.isSettled) this.#onUnblocked(link.item)
    }
    this.#chains.delete(name)
  }
}
