/**
 * Locks on Cloudflare Durable Objects, with one object for each lock name. Copy this file into your
 * Worker. docs/platforms.md has the bindings and the limits.
 */
import { DurableObject } from 'cloudflare:workers'
import type { ReadResult, Store, WriteRequest } from 'holdfast/store'

interface LockDocument {
  readonly version: string
  readonly value: string
  readonly deleteAt: number
}

/** Keeps the queue of one lock. Leases expire by this object's clock, not by that of a Worker. */
export class LockObject extends DurableObject {
  read(): ReadResult {
    const { version = '', value = '' } = this.#getDocument() ?? {}
    return { version, value, nowMs: Date.now() }
  }

  /**
   * Atomic, because there is no `await` between the check and the write. Durable, because the
   * object's output gate holds the reply back until the write is confirmed.
   */
  async compareAndSet(request: WriteRequest): Promise<boolean> {
    const { expectedVersion, version, value, deleteAt, deadlineAt = Infinity } = request
    const current = this.read()
    if (current.version !== expectedVersion || current.nowMs > deadlineAt) return false
    this.ctx.storage.kv.put('document', { version, value, deleteAt } satisfies LockDocument)
    await this.ctx.storage.setAlarm(deleteAt)
    return true
  }

  /** Deletes an idle lock. An alarm can be retried after a later write, so it checks again. */
  override async alarm(): Promise<void> {
    const deleteAt = this.#getDocument()?.deleteAt ?? 0
    if (Date.now() < deleteAt) await this.ctx.storage.setAlarm(deleteAt)
    else await this.ctx.storage.deleteAll()
  }

  #getDocument(): LockDocument | undefined {
    return this.ctx.storage.kv.get<LockDocument>('document')
  }
}

/**
 * Creates a store for `connect` of `holdfast/store`. It has no `list`, because a Worker cannot
 * enumerate objects.
 *
 * @param namespace - The binding of {@link LockObject}.
 */
export function createDurableObjectStore(namespace: DurableObjectNamespace<LockObject>): Store {
  // Each call gets a new stub, because a stub may stay broken after an error.
  return {
    kind: 'durable-object',
    checksDeadline: true,
    // Each poll is billed, and counts towards the subrequest limit.
    minPollIntervalMs: 250,
    read: async (name) => namespace.getByName(name).read(),
    compareAndSet: async (request) => namespace.getByName(request.name).compareAndSet(request),
  }
}
