/**
 * The worker processes of a trial, with one method for each fault, which is recorded in the
 * history. Each worker connects through its own proxy if the server allows that.
 */
import { closeSync, existsSync, mkdtempSync, openSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import type { ConnectOptions } from '../../src/config.ts'
import type { Event, Fault } from '../../harness/history/history.ts'
import { readEvents } from '../../harness/history/history.ts'
import { eventually, hostNow, convertToHostTime } from '../../harness/clocks/host-clock.ts'
import { ClockSteps } from './clock-steps.ts'
import { Looks } from './looks.ts'
import { SETUP_ENV, WorkerProcess } from '../../harness/processes/worker-process.ts'
import type { Random } from '../../harness/random.ts'
import { pick, createRandom } from '../../harness/random.ts'
import { Registers } from './registers.ts'
import { TokenRelay } from './token-relay.ts'
import type { Direction, FaultProxy } from '../../harness/proxies/tcp-proxy.ts'
import type { Acts, Came, Setup } from './player.ts'
import type { Workload } from './workloads.ts'
import { allNames } from './workloads.ts'

/** A worker's connection to the server. */
export interface Line {
  readonly url: string
  /** The proxy, if there is one. */
  readonly wire?: FaultProxy | undefined
}

/** The clocks of a worker. */
export interface WorkerClock {
  /** The environment that its process is started with. */
  readonly env: NodeJS.ProcessEnv
  /** Shifts the wall clock by `ms`, which may be negative. */
  jump(ms: number): void
  /** Converts a time of the worker's monotonic clock to the machine's. */
  toHostTime(at: number): number
  end(): void
}

/** Special conditions for a worker that a fault starts. */
export interface Peculiar {
  /** The speed of its clocks; 0.9 is slow. */
  readonly rate?: number
  /** A command prefix, such as `['unshare', '-n']`. */
  readonly under?: readonly string[]
  /** Its monotonic clock is this many milliseconds ahead of the machine's. */
  readonly aheadMs?: number
}

export interface WorkersOptions {
  /** The command line that starts a worker. */
  readonly program: readonly string[]
  readonly lay: () => Promise<Line>
  readonly clock?: ((rate?: number) => WorkerClock) | undefined
  /** See `Arena.isLocal`. */
  readonly isLocal?: boolean
  readonly options: Omit<ConnectOptions, 'runtime'>
  readonly ttlMs: number
  readonly prefix: string
  readonly workloads: readonly Workload[]
  readonly lanes: number
  readonly seed: number
}

/** Part of the error message for a worker that makes no progress. */
export const NEXT_TURNS = 'the next grants to '

/** A worker with its proxy and its clock. */
export class Hand {
  readonly worker: WorkerProcess
  readonly wire: FaultProxy | undefined
  readonly clock: WorkerClock | undefined
  /** Converts a time from its own clock to the machine's. */
  readonly machineTime: (at: number) => number

  constructor(
    worker: WorkerProcess,
    wire: FaultProxy | undefined,
    clock: WorkerClock | undefined,
    machineTime: (at: number) => number,
  ) {
    this.worker = worker
    this.wire = wire
    this.clock = clock
    this.machineTime = machineTime
  }

  get name(): string {
    return this.worker.name
  }

  get alive(): boolean {
    return this.worker.isAlive
  }

  does<A extends keyof Acts>(act: A, ...words: Parameters<Acts[A]>): Promise<ReturnType<Acts[A]>> {
    return this.worker.call(act, words[0]) as Promise<ReturnType<Acts[A]>>
  }
}

export class Workers {
  readonly registers: Registers
  readonly #options: WorkersOptions
  readonly #directory: string
  readonly #relay: TokenRelay
  readonly #hands: Hand[] = []
  readonly #wires: FaultProxy[] = []
  readonly #events: Event[] = []
  readonly #clockSteps = new ClockSteps()
  #looks: Looks | undefined
  #count = 0

  private constructor(
    options: WorkersOptions,
    directory: string,
    registers: Registers,
    relay: TokenRelay,
  ) {
    this.#options = options
    this.#directory = directory
    this.registers = registers
    this.#relay = relay
  }

  static async start(count: number, options: WorkersOptions): Promise<Workers> {
    // Use memory if possible, because each event is a separate write.
    const directory = mkdtempSync(
      join(existsSync('/dev/shm') ? '/dev/shm' : tmpdir(), 'holdfast-verify-'),
    )
    const workers = new Workers(
      options,
      directory,
      await Registers.start(join(directory, 'registers')),
      await TokenRelay.start(join(directory, 'relay'), createRandom(options.seed, 'relay')),
    )
    try {
      await Promise.all(Array.from({ length: count }, () => workers.hire()))
      const { url, wire } = await options.lay()
      if (wire) workers.#wires.push(wire)
      workers.#looks = new Looks(url, options.options, allNames(options.prefix), (event) =>
        workers.#events.push(event),
      )
    } catch (error) {
      await workers.end()
      throw error
    }
    return workers
  }

  get prefix(): string {
    return this.#options.prefix
  }

  get ttlMs(): number {
    return this.#options.ttlMs
  }

  get hands(): readonly Hand[] {
    return this.#hands.filter(({ alive }) => alive)
  }

  /** Picks `count` distinct workers at random. */
  victims(random: Random, count: number): Hand[] {
    const left = [...this.hands]
    return Array.from({ length: count }, () => left.splice(left.indexOf(pick(random, left)), 1)[0]!)
  }

  /** Starts another worker and its workloads. */
  async hire({ rate, under = [], aheadMs = 0 }: Peculiar = {}): Promise<Hand> {
    this.#count += 1
    const { program, lay, clock: clockOf, isLocal: _, ...rest } = this.#options
    const process = `w${this.#count}`
    const { url, wire } = await lay()
    if (wire) this.#wires.push(wire)
    const history = join(this.#directory, `${process}.ndjson`)
    closeSync(openSync(history, 'a'))
    const setup: Setup = {
      ...rest,
      process,
      url,
      history,
      registers: this.registers.path,
      relay: this.#relay.path,
    }
    const clock = clockOf?.(rate)
    const argv = [...under, ...program]
    // Pass the setup in the environment: the URL may contain a password, and arguments are visible
    // to all users of the host.
    const env = { ...globalThis.process.env, ...clock?.env, [SETUP_ENV]: JSON.stringify(setup) }
    const worker = new WorkerProcess({ name: process, argv, env }, (event) =>
      this.#events.push(event),
    )
    const hand = new Hand(
      worker,
      wire,
      clock,
      (at) => (rate === undefined ? at : clock!.toHostTime(at)) - aheadMs,
    )
    this.#hands.push(hand)
    await worker.ready
    await hand.does('work')
    return hand
  }

  /** Stops the worker's workloads, closes its client, and waits for it to exit. */
  async dismiss(hand: Hand): Promise<void> {
    await hand.does('rest')
    await hand.does('leave')
    await hand.worker.waitForExit()
  }

  // Faults

  /** @param process - The affected worker, if there is exactly one. */
  note(description: string, process = 'fault', details: Pick<Fault, 'tooSlowProcess'> = {}): void {
    this.#events.push({ kind: 'fault', process, at: hostNow(), description, ...details })
  }

  /**
   * Runs a fault that removes live requests for these names, and records the data loss. The removal
   * may take effect up to `lateMs` later.
   */
  async forgets<T>(
    names: readonly string[],
    fault: () => Promise<T>,
    {
      lateMs = 0,
      closesConnections = false,
    }: { readonly lateMs?: number; readonly closesConnections?: boolean } = {},
  ): Promise<T> {
    const at = hostNow()
    try {
      return await fault()
    } finally {
      const until = hostNow() + lateMs
      for (const name of names)
        this.#events.push({
          kind: 'data-loss',
          process: 'fault',
          name,
          at,
          until,
          closesConnections,
        })
    }
  }

  /** Blocks the worker's event loop for `ms`. */
  async block(hand: Hand, ms: number): Promise<void> {
    await this.#standsStill(hand, () => hand.does('block', { ms }))
  }

  /** Blocks the worker's event loop until about its lease's deadline, and then releases. */
  async linger(hand: Hand, beforeMs: number): Promise<Came> {
    this.note(`releases ${beforeMs.toFixed(1)} ms before its end`, hand.name)
    return this.#standsStill(hand, () => hand.does('linger', { beforeMs }))
  }

  async #standsStill<T>({ name }: Hand, act: () => Promise<T>): Promise<T> {
    const at = hostNow()
    const answer = await act()
    this.#events.push({ kind: 'pause', process: name, at, until: hostNow(), isSuspended: false })
    return answer
  }

  silence({ name, wire }: Hand, way: Direction = 'both'): void {
    this.note(`is partitioned (${way})`, name)
    wire!.blackhole(way)
  }

  /** Withholds data on the worker's open connections. New connections work. */
  deaden({ name, wire }: Hand, way: Direction): void {
    this.note(`has dead connections (${way})`, name)
    wire!.blackholeOpen(way)
  }

  slow({ name, wire }: Hand, ms: number): void {
    this.note(`has a slow network: ${ms} ms`, name)
    wire!.delay(ms, 'both', 0.5)
  }

  reset({ name, wire }: Hand): void {
    this.note('is disconnected', name)
    wire!.reset()
  }

  /**
   * Resets the worker's connections at random requests, until `goesThrough`. The server receives
   * those requests after `mend`.
   */
  keepBack({ name, wire }: Hand, random: Random): void {
    this.note('is disconnected, and its in-flight commands are delayed', name)
    wire!.resetWhen = () => random() < 0.1
  }

  goesThrough({ wire }: Hand): void {
    wire!.resetWhen = undefined
  }

  leap({ name, clock }: Hand, ms: number): void {
    this.note(`has a clock that jumps by ${Math.round(ms)} ms`, name)
    const at = hostNow()
    clock!.jump(ms)
    if (this.#options.isLocal) this.#clockSteps.record(ms, at, hostNow())
  }

  /** Heals the worker's proxy, which delivers withheld data. */
  mend({ name, wire }: Hand): void {
    this.note('is reconnected', name)
    wire?.heal()
  }

  // Progress of the workers

  /** Waits until each live worker has completed `more` workload iterations. */
  async goOn(more = 2): Promise<void> {
    const before = await Promise.all(
      this.hands.map(async (hand) => [hand, await hand.does('turns')] as const),
    )
    await Promise.all(
      before.map(([hand, turns]) =>
        eventually(
          async () => !hand.alive || (await hand.does('turns')) >= turns + more,
          `${NEXT_TURNS}${hand.name}`,
        ),
      ),
    )
  }

  record(events: readonly Event[]): void {
    this.#events.push(...events)
  }

  healed(): void {
    this.#events.push({ kind: 'healed', process: 'fault', at: hostNow() })
  }

  /**
   * Shuts all workers down gracefully. Returns the error codes of all their failed acquisitions.
   */
  async leaves(): Promise<ReadonlySet<string>> {
    const codes = await Promise.all(this.hands.map((hand) => hand.does('rest')))
    const leaving = this.hands
    await Promise.all(leaving.map((hand) => hand.does('leave')))
    await Promise.all(leaving.map(({ worker }) => worker.waitForExit()))
    return new Set(codes.flat())
  }

  /**
   * Returns all recorded events and faults, ordered by time, with the prefix removed from names.
   */
  events(): Event[] {
    const written = this.#hands.flatMap(({ name, machineTime }) =>
      readEvents([join(this.#directory, `${name}.ndjson`)]).map((event) =>
        convertToHostTime(event, machineTime),
      ),
    )
    return [
      ...this.#clockSteps.limitDetachedLeases(written),
      ...this.#events,
      ...this.registers.events,
    ]
      .map((event) => ('name' in event ? { ...event, name: basename(event.name) } : event))
      .sort((a, b) => a.at - b.at)
  }

  async end(): Promise<void> {
    await this.#looks?.end()
    await Promise.all(this.#hands.map(({ worker }) => worker.kill()))
    for (const { clock } of this.#hands) clock?.end()
    await Promise.all(this.#wires.map((wire) => wire.end()))
    await this.registers.end()
    await this.#relay.end()
    rmSync(this.#directory, { recursive: true, force: true })
  }
}
