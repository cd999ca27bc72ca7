/**
 * A schedule's single server, and the observer that records it. The server is a memory backend with
 * its own clock, which may jump like a real server's.
 */

import { getQueueName } from '../../../src/command.ts'
import type { Backend, Command, BackendEvent } from '../../../src/contract.ts'
import type { ClockReading } from '../../../src/queue/expiry.ts'
import type { SimulatedRuntime } from '../../../src/testing/simulated.ts'
import { executeSingle, listAllQueues } from '../../harness/helpers/commands.ts'
import type { Recorder } from '../../harness/history/history.ts'
import type { Library } from '../library.ts'
import { type RemoteBackend, SimulatedLink } from '../link.ts'
import { Observer, observeSnapshot } from '../observer.ts'
import type { MemoryPlan, ServerFault } from '../plan.ts'
import {
  type ClientConnection,
  type ClientContext,
  type Exemption,
  type SimulatedServer,
  SubscriptionCounter,
} from '../server.ts'
import { Wire, type World } from '../wire.ts'

export class MemoryServer implements SimulatedServer, RemoteBackend {
  readonly label = 'the coordinator'
  backend: Backend
  readonly outage = undefined
  readonly slowMs = 0
  epoch = 0
  readonly subscriptions: SubscriptionCounter = new SubscriptionCounter()
  readonly violations: [] = []
  readonly exemptions: Exemption[] = []
  readonly fencingTokensUntil: number = Infinity

  readonly #createBackend: () => Backend
  readonly #world: World
  readonly #recorder: Recorder
  readonly #observer: Observer
  readonly #rate: number
  /** The fencing token of each request, by its owner token. */
  readonly #fencingTokens = new Map<string, number>()
  readonly #names = new Set<string>()
  readonly #listeners = new Set<(event: BackendEvent) => void>()
  readonly #clocks: SimulatedRuntime
  #jumpedMs = 0
  #setBackMs = 0
  /** The calling process's wall time, or `undefined` for an operator, whose clock is correct. */
  #clientWallMs: number | undefined
  /** The events that the current command emits. */
  readonly #pendingEvents: BackendEvent[] = []
  /** The latest recording step. The next one is chained to it. */
  #lastRecording: Promise<void> = Promise.resolve()

  constructor(
    plan: MemoryPlan,
    library: Library,
    clocks: SimulatedRuntime,
    world: World,
    recorder: Recorder,
  ) {
    this.#clocks = clocks
    const clientWallMs = (): number => this.#clientWallMs ?? clocks.wallMs() - this.#jumpedMs
    class Server extends library.MemoryBackend {
      protected override now(): ClockReading {
        return {
          monotonicMs: clocks.wallMs(),
          wallMs: clocks.wallMs(),
          clientWallMs: clientWallMs(),
        }
      }
    }
    this.#createBackend = () => {
      const backend = new Server()
      backend.subscribe((event) => void this.#pendingEvents.push(event))
      return backend
    }
    this.backend = this.#createBackend()
    this.#world = world
    this.#recorder = recorder
    this.#observer = new Observer('coordinator', recorder)
    this.#rate = 1 + plan.drift
  }

  connect(caller: ClientContext): ClientConnection {
    const { inbox, random, faults } = caller
    const wire = new Wire(inbox, this.#world, random(3), faults, { isTcp: true })
    return { backend: new SimulatedLink(wire, this, caller), wires: [wire] }
  }

  getLatestWallMs(): number {
    return this.#clocks.wallMs() + this.#setBackMs
  }

  injectFault(fault: ServerFault): void {
    if (fault.kind === 'forget') return void this.loseData()
    if (fault.kind === 'clock') {
      this.#recorder.record('coordinator', {
        kind: 'fault',
        description: `clock jumps by ${fault.byMs}`,
      })
      if (this.#observer.hasRequests) this.#world.effects.record(fault)
      this.#jumpedMs += fault.byMs
      this.#setBackMs += Math.max(0, -fault.byMs)
      return this.#clocks.shiftWallClock(fault.byMs)
    }
    if (fault.kind !== 'evict') return
    this.#recorder.record('operator', { kind: 'fault', description: `evict from ${fault.name}` })
    const name = this.#observer.findQueueToEvict(fault.name)
    const observed = this.#observer.entries(name)[fault.atMs % 2 < 1 ? 0 : 1]
    if (!observed) return
    this.#world.effects.record(fault)
    void this.forceRelease(name, observed.fencingToken)
  }

  /** Restarts the server without its data. All connections close, and every client notices. */
  async loseData(): Promise<void> {
    const now = this.#world.now()
    this.#recorder.record('coordinator', { kind: 'fault', description: 'forgets' })
    if (this.#observer.hasRequests) this.#world.effects.record('forget')
    this.backend = this.#createBackend()
    this.epoch += 1
    // A client that is not queued yet is unaware of earlier holders. The reply to an `acquire` may
    // have been in flight.
    const { delayMs, jitterMs } = this.#world.network
    this.exemptions.push({ at: now, until: now, since: now - 2 * (delayMs + jitterMs) })
    for (const name of this.#names)
      this.#enqueueRecording(async () => {
        for (const observed of this.#observer.recordDataLoss(name, now, undefined))
          this.#observer.recordRemoval(name, observed)
      })
    this.#broadcast({ type: 'resync' })
    this.#broadcast({ type: 'failover' })
  }

  execute(
    _process: string,
    commands: readonly Command[],
    sentMs: number,
  ): readonly Promise<unknown>[] {
    return commands.map((command) => this.#execute(command, sentMs))
  }

  listen(process: string, listener: (event: BackendEvent) => void): () => void {
    this.#listeners.add(listener)
    return this.subscriptions.track(process, () => this.#listeners.delete(listener))
  }

  /**
   * Executes one command and records its effects: first the resulting queue, then the
   * notifications.
   */
  #execute(command: Command, sentMs?: number): Promise<unknown> {
    const name = getQueueName(command)
    this.#clientWallMs = sentMs
    const outcome = executeSingle(this.backend, command)
    // `inspect` changes nothing, and the next client may have a different clock.
    if (command.op !== 'inspect') this.#recordQueue(name)
    this.#clientWallMs = undefined
    const events = this.#pendingEvents.splice(0)
    this.#enqueueRecording(async () => {
      for (const event of events) this.#broadcast(event)
      const result = (await outcome) as {
        readonly status?: string
        readonly fencingToken?: number
      } | null
      if (result?.fencingToken === undefined) return
      if (command.op === 'acquire')
        this.#fencingTokens.set(command.request.ownerToken, result.fencingToken)
      this.#observer.recordReply(name, result.fencingToken, result.status === 'waiting')
    })
    return outcome
  }

  /**
   * Broadcasts an event to all listeners. An event may also come from an unrelated server that
   * issues the same fencing tokens.
   */
  #broadcast(event: BackendEvent): void {
    for (const listener of this.#listeners) listener(event)
  }

  evict({ request: { name, ownerToken } }: Command<'acquire'>): boolean {
    const observed = this.#observer
      .entries(name)
      .find(({ fencingToken }) => fencingToken === this.#fencingTokens.get(ownerToken))
    // An operator cannot force-release the records of a job.
    if (!observed || name.startsWith('job:')) return false
    void this.forceRelease(name, observed.fencingToken)
    return true
  }

  async forceRelease(name: string, fencingToken: number): Promise<void> {
    const observed = this.#observer
      .entries(name)
      .find((request) => request.fencingToken === fencingToken)
    if (!observed) return
    this.#observer.recordForceRelease(name, observed)
    await this.#execute({ op: 'forceRelease', name, fencingToken })
  }

  /** Returns the current number of requests. */
  async countRequests(): Promise<number> {
    let count = 0
    // After a backward clock jump, the next command restarts a lease. No more commands arrive at
    // this point.
    this.#clocks.shiftWallClock(this.#setBackMs)
    for (const { holders, waiters } of await listAllQueues(this.backend))
      count += holders.length + waiters.length
    for (const name of this.#names) this.#recordQueue(name)
    await this.#lastRecording
    return count
  }

  /** Records a snapshot of one queue. A command changes only the queue that it names. */
  #recordQueue(name: string): void {
    this.#names.add(name)
    const snapshot = executeSingle(this.backend, { op: 'inspect', name })
    this.#enqueueRecording(async () => {
      if (this.#setBackMs > 0) this.#observer.extendRetention(name, 2 * this.#world.now())
      this.#observer.recordQueue(
        name,
        observeSnapshot(await snapshot, this.#world.now(), this.#rate),
      )
    })
  }

  #enqueueRecording(step: () => Promise<void>): void {
    this.#lastRecording = this.#lastRecording.then(step)
  }
}
