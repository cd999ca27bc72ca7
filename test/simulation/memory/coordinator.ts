/**
 * A schedule's single server, and the observer that records it. The server is a memory backend with
 * its own clock, which may jump like a real server's.
 */
import type { Backend, Command, BackendEvent } from '../../../src/contract.ts'
import { getQueueName } from '../../../src/util/command.ts'
import type { ClockReading } from '../../../src/backends/engine/lock-table.ts'
import type { SimulatedRuntime } from '../../../src/testing/simulated.ts'
import type { Recorder } from '../../../harness/history/history.ts'
import { executeSingle, listAllQueues } from '../../helpers/commands.ts'
import { Observer, lookAt } from '../observer.ts'
import type { Library } from '../library.ts'
import type { FarNode } from '../link.ts'
import { Link } from '../link.ts'
import type { MemoryPlan, SiteFault } from '../plan.ts'
import type { Caller, Excuse, Site, Ways } from '../site.ts'
import { Subscriptions } from '../site.ts'
import type { World } from '../wire.ts'
import { Wire } from '../wire.ts'

export class Coordinator implements Site, FarNode {
  readonly label = 'the coordinator'
  backend: Backend
  readonly away = undefined
  readonly slowMs = 0
  epoch = 0
  readonly subscriptions: Subscriptions = new Subscriptions()
  readonly violations: [] = []
  readonly excuses: Excuse[] = []
  readonly fencingTokensUntil: number = Infinity

  readonly #start: () => Backend
  readonly #world: World
  readonly #recorder: Recorder
  readonly #observer: Observer
  readonly #rate: number
  readonly #names = new Set<string>()
  readonly #listeners = new Set<(hint: BackendEvent) => void>()
  readonly #clocks: SimulatedRuntime
  #jumpedMs = 0
  #setBackMs = 0
  /** The calling process's wall time, or `undefined` for an operator, whose clock is correct. */
  #clientWallMs: number | undefined
  /** The events that the current command emits. */
  readonly #hints: BackendEvent[] = []
  /** The latest recording step. The next one is chained to it. */
  #lastWrite: Promise<void> = Promise.resolve()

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
    this.#start = () => {
      const backend = new Server()
      backend.subscribe((hint) => void this.#hints.push(hint))
      return backend
    }
    this.backend = this.#start()
    this.#world = world
    this.#recorder = recorder
    this.#observer = new Observer('coordinator', recorder)
    this.#rate = 1 + plan.drift
  }

  connect(caller: Caller): Ways {
    const { inbox, random, faults } = caller
    const wire = new Wire(inbox, this.#world, random(3), faults, { isTcp: true })
    return { backend: new Link(wire, this, caller), wires: [wire] }
  }

  strike(fault: SiteFault): void {
    if (fault.kind === 'forget') return void this.forget()
    if (fault.kind === 'clock') {
      this.#recorder.record('coordinator', {
        kind: 'fault',
        description: `clock jumps by ${fault.byMs}`,
      })
      this.#jumpedMs += fault.byMs
      this.#setBackMs += Math.max(0, -fault.byMs)
      return this.#clocks.shiftWallClock(fault.byMs)
    }
    if (fault.kind !== 'evict') return
    this.#recorder.record('operator', { kind: 'fault', description: `evict from ${fault.name}` })
    const name = `lock:${fault.name}`
    const seen = this.#observer.entries(name)[fault.atMs % 2 < 1 ? 0 : 1]
    if (seen) void this.evict(name, seen.fencingToken)
  }

  /** Restarts the server without its data. All connections close, and every client notices. */
  async forget(): Promise<void> {
    const now = this.#world.now()
    this.#recorder.record('coordinator', { kind: 'fault', description: 'forgets' })
    this.backend = this.#start()
    this.epoch += 1
    // A client that is not queued yet is unaware of earlier holders. The reply to an `acquire` may
    // have been in flight.
    const { delayMs, jitterMs } = this.#world.network
    this.excuses.push({ at: now, until: now, since: now - 2 * (delayMs + jitterMs) })
    for (const name of this.#names)
      this.#write(async () => {
        for (const seen of this.#observer.forgot(name, now, undefined))
          this.#observer.left(name, seen)
      })
    this.#tell({ type: 'resync' })
    this.#tell({ type: 'failover' })
  }

  execute(
    _process: string,
    commands: readonly Command[],
    sentMs: number,
  ): readonly Promise<unknown>[] {
    return commands.map((command) => this.#carryOut(command, sentMs))
  }

  listen(process: string, hear: (hint: BackendEvent) => void): () => void {
    this.#listeners.add(hear)
    return this.subscriptions.counted(process, () => this.#listeners.delete(hear))
  }

  /**
   * Executes one command and records its effects: first the resulting queue, then the
   * notifications.
   */
  #carryOut(command: Command, sentMs?: number): Promise<unknown> {
    const name = getQueueName(command)
    this.#clientWallMs = sentMs
    const outcome = executeSingle(this.backend, command)
    // `inspect` changes nothing, and the next client may have a different clock.
    if (command.op !== 'inspect') this.#look(name)
    this.#clientWallMs = undefined
    const hints = this.#hints.splice(0)
    this.#write(async () => {
      for (const hint of hints) this.#tell(hint)
      const said = (await outcome) as {
        readonly status?: string
        readonly fencingToken?: number
      } | null
      if (said?.fencingToken === undefined) return
      this.#observer.told(name, said.fencingToken, said.status === 'waiting')
    })
    return outcome
  }

  /**
   * Broadcasts an event to all listeners. An event may also come from an unrelated server that
   * issues the same fencing tokens.
   */
  #tell(hint: BackendEvent): void {
    for (const hear of this.#listeners) hear(hint)
  }

  async evict(name: string, fencingToken: number): Promise<void> {
    const seen = this.#observer.entries(name).find((each) => each.fencingToken === fencingToken)
    if (!seen) return
    this.#observer.evicted(name, seen)
    await this.#carryOut({ op: 'forceRelease', name, fencingToken })
  }

  /** Returns the current number of requests. */
  async entries(): Promise<number> {
    let count = 0
    // After a backward clock jump, the next command restarts a lease. No more commands arrive at
    // this point.
    this.#clocks.shiftWallClock(this.#setBackMs)
    for (const { holders, waiters } of await listAllQueues(this.backend))
      count += holders.length + waiters.length
    for (const name of this.#names) this.#look(name)
    await this.#lastWrite
    return count
  }

  /** Records a snapshot of one queue. A command changes only the queue that it names. */
  #look(name: string): void {
    this.#names.add(name)
    const view = executeSingle(this.backend, { op: 'inspect', name })
    this.#write(async () => {
      if (this.#setBackMs > 0) this.#observer.mayLinger(name, 2 * this.#world.now())
      this.#observer.look(name, lookAt(await view, this.#world.now(), this.#rate))
    })
  }

  #write(what: () => Promise<void>): void {
    this.#lastWrite = this.#lastWrite.then(what)
  }
}
