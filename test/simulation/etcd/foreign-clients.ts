/**
 * Programs that use etcd's own lock recipe, such as Go's `concurrency.Mutex`. Each puts a key with
 * an empty value, and holds the lock as soon as that key is the oldest in its queue. Their holds
 * are part of the history, so all checkers apply to them.
 */

import { KeyLayout } from '../../../src/backends/etcd/queue/keys.ts'
import type { Recorder } from '../../harness/history/history.ts'
import type { KeyValueStore } from './key-value-store.ts'

const LAYOUT = new KeyLayout()
const PROCESS = 'go'
/** Longer than any schedule. */
const SESSION_TTL_MS = Number.MAX_SAFE_INTEGER

interface ForeignRequest {
  readonly name: string
  readonly key: Buffer
  /** The label that the backend gives the key, which the observer records as its hold. */
  readonly hold: string
  isGranted: boolean
}

export class ForeignClients {
  readonly #keys: KeyValueStore
  readonly #recorder: Recorder
  readonly #requests = new Set<ForeignRequest>()
  #count = 0

  constructor(keys: KeyValueStore, recorder: Recorder) {
    this.#keys = keys
    this.#recorder = recorder
  }

  /** @param schedule - Receives the function that releases the lock, or cancels the wait. */
  acquire(name: string, schedule: (release: () => void) => void): void {
    const key = Buffer.from(`${LAYOUT.getQueueRange(name).key.toString()}694d${(this.#count += 1)}`)
    const request = { name, key, hold: `etcd key ${key.toString()}`, isGranted: false }
    this.#requests.add(request)
    this.#recorder.record(PROCESS, { kind: 'invoked', hold: request.hold, name, waits: true })
    this.#keys.transact({ success: [{ requestPut: { key } }] })
    schedule(() => this.#release(request))
  }

  /** Must be called after each change to the keys. */
  recordGrants(): void {
    for (const request of this.#requests) {
      const { name, key, hold } = request
      const queue = this.#keys.listInRange(LAYOUT.getQueueRange(name))
      const [first] = queue.sort((a, b) => a.createRevision - b.createRevision)
      if (request.isGranted || !first?.key.equals(key)) continue
      request.isGranted = true
      this.#recorder.record(PROCESS, {
        kind: 'granted',
        hold,
        name,
        fencingToken: first.createRevision,
        mode: 'exclusive',
        weight: 1,
        capacity: 1,
        ttlMs: SESSION_TTL_MS,
        lifetimeMs: 0,
        until: SESSION_TTL_MS,
      })
    }
  }

  #release(request: ForeignRequest): void {
    const { hold, key, isGranted } = request
    this.#requests.delete(request)
    this.#recorder.record(
      PROCESS,
      isGranted ? { kind: 'released', hold } : { kind: 'acquire-failed', hold, code: 'LOCK_BUSY' },
    )
    this.#keys.delete({ key })
  }
}
