/**
 * Tells idle replicas that an operator has changed a job. All jobs share one queue of short-lived
 * records, which each client watches and polls once, so the cost does not grow with its jobs. A
 * wake-up is only a hint: if it is lost, the job's own, slower poll finds the change.
 *
 * A server that restarts may lose its data. So the first poll that succeeds after a sign of a
 * restart wakes all jobs, each of which writes back what is missing: its schedule, a pause and its
 * success. That poll comes within the lock delay, before a new process can start a run.
 */

import { createSharedRequest } from '../command.ts'
import type { ClientServices } from '../core/client-services.ts'
import { FAIL_FAST } from '../core/dispatch/retrier.ts'
import { inspectQueue } from '../core/inspect.ts'
import { runWithoutLocks } from '../core/lock-context.ts'
import type { Timer } from '../runtime/runtime.ts'
import { Sleeper } from './sleeper.ts'

/** Without the client's prefix, because an operator may name the same job with another one. */
const QUEUE_NAME = 'job-wake-up:'
/** The delay of a trigger on a server without notifications. */
const POLL_INTERVAL_MS = 15_000
/** The same from a sign of a restart until the server has replied. */
const RECOVERY_POLL_INTERVAL_MS = 1000
/** A wake-up outlasts a few failed polls. */
const TTL_MS = 4 * POLL_INTERVAL_MS

/**
 * A sign of a restart before more polls in a row than this comes from a server that closes idle
 * connections. The jobs then rely on their own polls.
 */
const MAX_SIGNS_IN_A_ROW = 2

/** The metadata of a wake-up, which is compared as text. */
const toKey = (logQueueName: string): string => JSON.stringify({ jobLog: logQueueName })

/** Never rejects, because the change that it announces is already stored. */
export async function wakeReplicas(client: ClientServices, logQueueName: string): Promise<void> {
  const { dispatcher, retrier, timing } = client
  const request = {
    ...createSharedRequest({ name: QUEUE_NAME, ownerToken: timing.runtime.token() }, TTL_MS),
    detached: true,
    metadata: toKey(logQueueName),
  } as const
  await Promise.allSettled([retrier.send({ op: 'acquire', request }, { lockName: QUEUE_NAME })])
  dispatcher.announce(QUEUE_NAME)
  // This client may not have subscribed yet, or the server may have no notifications.
  watchers.get(client)?.pollNow()
}

interface Listener {
  readonly key: string
  readonly wake: () => void
}

const watchers = new WeakMap<ClientServices, WakeUpWatcher>()

/** @returns A function that removes the listener. */
export function listenForWakeUps(
  client: ClientServices,
  logQueueName: string,
  wake: () => void,
): () => void {
  const watcher = watchers.get(client) ?? new WakeUpWatcher(client)
  watchers.set(client, watcher)
  const listener = { key: toKey(logQueueName), wake }
  watcher.listeners.add(listener)
  return () => {
    watcher.listeners.delete(listener)
    if (watcher.listeners.size > 0) return
    watchers.delete(client)
    watcher.stop()
  }
}

/** `pollQueueSnapshots` is not used, because its timer queue wakes the process every second. */
class WakeUpWatcher {
  readonly listeners: Set<Listener> = new Set()
  readonly #client: ClientServices
  readonly #sleeper: Sleeper
  readonly #unwatch: (() => void) | undefined
  readonly #unsubscribe: () => void
  #mayHaveRestarted = false
  /** How many polls in a row have followed a sign of a restart. */
  #signCount = 0
  #recoveryTimer: Timer | undefined
  /** The hints since the last poll, without the first one, which says that the watch has begun. */
  #hintCount = -1

  constructor(client: ClientServices) {
    this.#client = client
    const { runtime } = client.timing
    this.#sleeper = new Sleeper(runtime)
    // Through a timer, so that a simulated process does not react while it is paused or killed.
    const handleHint = (): void => {
      this.#hintCount += 1
      runtime.after(0, () => this.#sleeper.wake())
    }
    this.#unsubscribe = client.dispatcher.subscribe((event) => {
      if (event.type === 'resync') this.#suspectRestart()
      // A new server needs no limit, because it is reported only once.
      else if (event.type === 'new-server' && !event.pendingEvidence) {
        this.#signCount = 0
        this.#suspectRestart(0)
      }
    })
    this.#unwatch = client.dispatcher.watch(QUEUE_NAME, handleHint)
    void runWithoutLocks(() => this.#loop())
  }

  pollNow(): void {
    this.#sleeper.wake()
  }

  stop(): void {
    this.#unwatch?.()
    this.#unsubscribe()
    this.#recoveryTimer?.cancel()
    this.#sleeper.wake()
  }

  /** The jobs wait for a poll, so a connection that keeps failing causes no storm of reads. */
  #suspectRestart(delayMs = RECOVERY_POLL_INTERVAL_MS): void {
    this.#mayHaveRestarted = true
    if (this.#signCount >= MAX_SIGNS_IN_A_ROW || (this.#recoveryTimer && delayMs > 0)) return
    this.#recoveryTimer?.cancel()
    this.#recoveryTimer = this.#client.timing.runtime.after(delayMs, () => this.#sleeper.wake())
  }

  async #loop(): Promise<void> {
    const client = this.#client
    // Within one process, no notification is lost. Polls would only slow down a test that advances
    // fake timers by months.
    const isInProcess = client.backend.kind === 'memory' && this.#unwatch
    let seenTokens = new Set<number>()
    do {
      this.#recoveryTimer?.cancel()
      this.#recoveryTimer = undefined
      const isHinted = this.#hintCount > 0
      this.#hintCount = Math.min(this.#hintCount, 0)
      try {
        const snapshot = await inspectQueue(client, QUEUE_NAME, QUEUE_NAME, 0, { retry: FAIL_FAST })
        const records = snapshot?.holders ?? []
        const fresh = records.filter(({ fencingToken }) => !seenTokens.has(fencingToken))
        const keys = new Set(fresh.map(({ metadata }) => metadata))
        seenTokens = new Set(records.map(({ fencingToken }) => fencingToken))
        // A hint without a wake-up comes from a new connection. On etcd, there is no other sign.
        const hasSign = this.#mayHaveRestarted || (isHinted && records.length === 0)
        this.#mayHaveRestarted = false
        this.#signCount = hasSign ? this.#signCount + 1 : 0
        const wakesAll = hasSign && this.#signCount <= MAX_SIGNS_IN_A_ROW
        for (const { key, wake } of this.listeners) if (wakesAll || keys.has(key)) wake()
      } catch {
        // The jobs report an unavailable server themselves.
        this.#signCount = 0
        if (this.listeners.size > 0) this.#suspectRestart()
      }
      await this.#sleeper.sleep(isInProcess ? Infinity : POLL_INTERVAL_MS)
    } while (this.listeners.size > 0)
  }
}
