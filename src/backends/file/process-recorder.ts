/**
 * Keeps the log's record of this process and its children up to date. The kernel reports only this
 * process's death to its peers, not whether its children are still running.
 */

import { hasChildren, listChildren, observeChildren } from './children.ts'
import type { OpenStore } from './owner-monitor.ts'
import { hasOwnerExited, identifySelf, type ProcessRecord } from './processes.ts'
import type { SegmentLog } from './segment-log.ts'

interface ProcessRecorderDependencies {
  readonly getStore: () => OpenStore | undefined
  /** Whether this instance has a queue entry that it has not tried to give up. */
  readonly ownsEntryInUse: () => boolean
}

export class ProcessRecorder {
  readonly #deps: ProcessRecorderDependencies
  readonly #stopObservingChildren: () => void
  /** The current record of this process and its children. `undefined` until it is computed. */
  #processRecord: ProcessRecord | undefined
  /**
   * Whether a child has inherited the handle from `openLivenessHandle`. This instance then counts
   * as alive while the handle is open, and child processes are no longer recorded in the log.
   */
  #isLivenessHandleShared = false

  constructor(deps: ProcessRecorderDependencies) {
    this.#deps = deps
    this.#stopObservingChildren = observeChildren(() => this.#handleChildrenChange())
  }

  /** Whether this process has children of which its peers can learn only from the log. */
  get hasChildrenToRecord(): boolean {
    return !this.#isLivenessHandleShared && hasChildren()
  }

  /**
   * Writes the identities of this process and its children to the log, unless they are up to date
   * there. A failed write is safe: without a record, peers do not conclude that they have exited.
   */
  writeIfChanged(): void {
    const store = this.#deps.getStore()
    if (!store || this.#isLivenessHandleShared) return
    const record = (this.#processRecord ??= createProcessRecord())
    if (store.log.replica.processes.get(store.instanceId) !== record)
      store.log.commit([{ op: 'setProcessRecord', record }])
  }

  /** Withdraws the record permanently, before a child inherits the liveness handle. */
  withdraw(log: SegmentLog): void {
    log.commit([{ op: 'setHasChildren', hasChildren: false }, { op: 'setProcessRecord' }])
    this.#isLivenessHandleShared = true
    this.#stopObservingChildren()
  }

  close(): void {
    this.#stopObservingChildren()
  }

  /**
   * Records this process's current children in the log. The write is synchronous, because this
   * process may be killed as soon as a new child has started, and its locks must then stay held.
   */
  #handleChildrenChange(): void {
    this.#processRecord = undefined
    const store = this.#deps.getStore()
    if (!store) return
    this.#processRecord = createProcessRecord()
    try {
      store.log.commit([
        { op: 'setHasChildren', hasChildren: hasChildren() },
        { op: 'setProcessRecord', record: this.#processRecord },
      ])
    } catch {
      // This runs inside `spawn()`, which must not throw. The next command reports the error.
      // Peers know nothing of the child, so the exit of this process must not free its locks.
      if (hasChildren() && this.#deps.ownsEntryInUse()) store.peers.removeOwnFiles()
    }
  }
}

/** Whether the record of another instance proves that its process has exited. */
export function catchUpAndCheckExited(log: SegmentLog | undefined, instance: string): boolean {
  const record = log?.replica.processes.get(instance)
  try {
    if (!log || !record || !hasOwnerExited(record)) return false
    // The instance's process has exited, but it may first have passed its liveness handle to a
    // child, which keeps the instance alive. It then withdrew its process record, so read the
    // rest of the log and check that the record still exists.
    log.catchUp()
    return log.replica.processes.has(instance)
  } catch {
    // The log is unreadable, so assume that the instance is alive. The next lock command reports
    // the error.
    return false
  }
}

function createProcessRecord(): ProcessRecord | undefined {
  const self = identifySelf()
  return self && { ...self, children: listChildren() }
}
