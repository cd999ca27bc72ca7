/**
 * Detects the death of the processes that block this instance's requests, and records it in the
 * log, which removes their queue entries.
 */

import type { AcquireResult } from '../../contract.ts'
import { isOwnerless, type QueueEntry } from '../../queue/entry.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { isInstanceId, type LogOp } from './log-line.ts'
import type { Peers } from './peers.ts'
import { haveChildrenExited } from './processes.ts'
import type { Replica } from './replica.ts'
import type { SegmentLog } from './segment-log.ts'

/** The debounce delay between a queue change and updating the set of watched processes. */
const PEER_WATCH_DEBOUNCE_MS = 5
/** That update visits every local waiter, so the delay grows with them to bound its CPU share. */
const PEER_WATCH_DEBOUNCE_PER_WAITER_MS = 0.02
/** The backoff after a failure to record a process's death in the log. */
const RECORD_DEATH_RETRY_MS = 1000
/** How often the first waiter checks whether the children of a dead holder have exited. */
const ORPHAN_POLL_MS = 50
/** How often a process reads the log while its waiter is blocked by a detached lease. */
const DETACHED_POLL_MS = 200

/** The resources of an open store. Created on first use, and again if the directory is removed. */
export interface OpenStore {
  readonly instanceId: string
  readonly log: SegmentLog
  readonly peers: Peers
}

export interface OwnerMonitorDeps {
  /** Returns the store, if it is open. */
  getStore(): OpenStore | undefined
  /** Appends an operation to the log, and returns whether it was written. */
  trySubmit(op: LogOp): Promise<boolean>
  /** Applies the lines that other processes have appended. Does not throw. */
  readLog(): void
}

export class OwnerMonitor {
  readonly #deps: OwnerMonitorDeps
  /** The owner tokens of this instance's requests whose last result was `waiting`. */
  readonly #waiterOwnerTokens = new Set<string>()
  #isUpdateScheduled = false
  #isOrphanPollScheduled = false
  #isLogPollScheduled = false

  constructor(deps: OwnerMonitorDeps) {
    this.#deps = deps
  }

  /** Starts or stops monitoring for a request, depending on its result. Returns the result. */
  trackWaiter<S extends AcquireResult>(ownerToken: string, result: S): S {
    if (result.status !== 'waiting') this.#waiterOwnerTokens.delete(ownerToken)
    else if (!this.#waiterOwnerTokens.has(ownerToken)) {
      this.#waiterOwnerTokens.add(ownerToken)
      this.scheduleUpdate()
    }
    return result
  }

  forgetWaiter(ownerToken: string): void {
    this.#waiterOwnerTokens.delete(ownerToken)
  }

  /**
   * Records an instance's death in the log. Its socket file is the proof of death, so the file is
   * removed only after the write has succeeded.
   */
  async recordDeath(deadInstance: string, peers: Peers): Promise<void> {
    if (await this.#deps.trySubmit({ op: 'removeOwner', instance: deadInstance }))
      peers.removeDead(deadInstance)
    // Retry. Otherwise a death during a full disk would go unnoticed even after space is freed.
    else realRuntime.after(RECORD_DEATH_RETRY_MS, () => this.scheduleUpdate())
  }

  /**
   * Updates the set of watched processes: those whose death would advance a local waiter.
   * Debouncing is safe, because a death in the meantime is still detected afterwards.
   */
  scheduleUpdate(): void {
    if (
      this.#isUpdateScheduled ||
      (this.#waiterOwnerTokens.size === 0 && !this.#deps.getStore()?.peers.isWatching)
    )
      return
    this.#isUpdateScheduled = true
    const delayMs =
      PEER_WATCH_DEBOUNCE_MS + PEER_WATCH_DEBOUNCE_PER_WAITER_MS * this.#waiterOwnerTokens.size
    realRuntime.after(delayMs, () => {
      this.#isUpdateScheduled = false
      const store = this.#deps.getStore()
      if (!store) return
      const predecessors = this.#findPredecessors(store)
      const { running, orphaned } = groupOwnersByLiveness(predecessors)
      store.peers.watch(running)
      if (orphaned.size > 0) this.#pollOrphans(orphaned)
      if (predecessors.some(({ detached, owner }) => detached && owner === undefined))
        this.#scheduleLogPoll()
    })
  }

  /**
   * Polls the log for the release of a detached lease. Any process can release it, so there is no
   * peer to watch, and the wakeup is lost if that process exits at once or either is in a sandbox.
   */
  #scheduleLogPoll(): void {
    if (this.#isLogPollScheduled) return
    this.#isLogPollScheduled = true
    realRuntime.after(DETACHED_POLL_MS, () => {
      this.#isLogPollScheduled = false
      this.#deps.readLog()
      this.scheduleUpdate()
    })
  }

  /**
   * Checks whether the children of dead lock owners have exited, and schedules the next check. This
   * needs polling, because the kernel reports the exit of a process only to its parent.
   */
  #pollOrphans(owners: ReadonlySet<string>): void {
    if (this.#isOrphanPollScheduled) return
    this.#isOrphanPollScheduled = true
    // A damaged process record proves no exit, and the orphan's requests expire.
    this.#removeExitedOrphanEntries(owners).catch(() => {})
    realRuntime.after(ORPHAN_POLL_MS, () => {
      this.#isOrphanPollScheduled = false
      this.scheduleUpdate()
    })
  }

  /**
   * Removes the queue entries of dead owners whose children have all exited. The log has been
   * replayed up to each owner's recorded death, so no unread line can add another child.
   *
   * @returns Whether any entry was removed.
   */
  async #removeExitedOrphanEntries(owners: ReadonlySet<string>): Promise<boolean> {
    const replica = this.#deps.getStore()?.log.replica
    const exited = [...owners].filter((owner) => haveChildrenExited(replica?.processes.get(owner)))
    const written = await Promise.all(
      exited.map((instance) => this.#deps.trySubmit({ op: 'removeOrphans', instance })),
    )
    return written.includes(true)
  }

  /**
   * Finds other instances' entries that directly precede a local waiter. For the first waiter in a
   * queue, these are all the holders.
   */
  #findPredecessors({ instanceId, log }: OpenStore): QueueEntry[] {
    const predecessors: QueueEntry[] = []
    const { table } = log.replica
    const names = new Set(
      [...this.#waiterOwnerTokens].map((ownerToken) => table.getEntry(ownerToken)?.name),
    )
    for (const name of names) {
      const queue = name === undefined ? undefined : table.getQueue(name)
      if (!queue) continue
      for (const [index, entry] of queue.entries.entries()) {
        if (index < queue.holderCount || entry.owner !== instanceId) continue
        const before = queue.entries.slice(index === queue.holderCount ? 0 : index - 1, index)
        for (const each of before) if (each.owner !== instanceId) predecessors.push(each)
      }
    }
    return predecessors
  }

  /** Probes the owners in the named queues and removes dead ones. Returns whether it found any. */
  async removeDeadOwners(names: readonly string[]): Promise<boolean> {
    const store = this.#deps.getStore()
    if (!store) return false
    const findOwners = (): OwnersByLiveness =>
      groupOwnersByLiveness(
        names.flatMap((name) => store.log.replica.table.getQueue(name)?.entries ?? []),
      )
    const { running } = findOwners()
    const dead = await store.peers.findDead(running)
    for (const owner of dead) await this.recordDeath(owner, store.peers)
    return (await this.#removeExitedOrphanEntries(findOwners().orphaned)) || dead.size > 0
  }
}

/**
 * Whether the owner of every queue entry is proven dead, and its children have exited. This is the
 * same proof that frees the locks of a crashed process, so a missing socket is not enough.
 */
export async function areAllOwnersGone(replica: Replica, peers: Peers): Promise<boolean> {
  const { queues } = replica.table.dump()
  const owned = queues.flatMap(({ entries }) => entries).filter((entry) => !isOwnerless(entry))
  const { running } = groupOwnersByLiveness(owned)
  const dead = await peers.findDead(running)
  const parents = new Set(owned.filter(({ hasChildren }) => hasChildren).map(({ owner }) => owner))
  return (
    dead.size === running.size &&
    [...parents].every((owner = '') => haveChildrenExited(replica.processes.get(owner)))
  )
}

interface OwnersByLiveness {
  /** The instances that are not known to be dead. */
  readonly running: Set<string>
  /** The dead instances whose entries are kept while their children run. */
  readonly orphaned: Set<string>
}

function groupOwnersByLiveness(entries: readonly QueueEntry[]): OwnersByLiveness {
  const owners: OwnersByLiveness = { running: new Set(), orphaned: new Set() }
  for (const { owner, isOrphaned } of entries)
    if (isInstanceId(owner)) owners[isOrphaned ? 'orphaned' : 'running'].add(owner)
  return owners
}
