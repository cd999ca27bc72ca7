/**
 * The worker processes of a trial, and the attacks on them, one method each. Each worker connects through its own proxy if the
 * server allows that. Each attack is written into the history.
 */
import { closeSync, existsSync, mkdtempSync, openSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import type { ConnectOptions } from '../../src/config.ts'
import type { Event } from '../history.ts'
import { readEvents } from '../history.ts'
import { eventually, machineNow, onMachineTime } from './clock.ts'
import { Looks } from './looks.ts'
import { SETUP, WorkerProcess } from './process.ts'
import type { Random } from './random.ts'
import { pick } from './random.ts'
import { Registers } from './registers.ts'
import type { Way, Wire } from './wire.ts'
import type { Acts, Came, Setup } from './player.ts'
import type { Workload } from './workloads.ts'
import { allNames } from './workloads.ts'

/** The connection of a worker to the coordinator. */
export interface Line {
  readonly url: string
  /** The proxy on the way, if there is one. */
  readonly wire?: Wire | undefined
}

/** The clocks of a worker. */
export interface WorkerClock {
  /** The environment that its process is started with. */
  readonly env: NodeJS.ProcessEnv
  /** Set the wall clock forward, or back. */
  leap(ms: number): void
  /** Converts a time of the worker's monotonic clock to the machine's. */
  machineTime(at: number): number
  end(): void
}

/** Special conditions for a worker that a fault starts. */
export interface Peculiar {
  /** The speed of its clocks; 0.9 is slow. */
  readonly rate?: number
  /** A command that starts it: `['unshare', '-n']`. */
  readonly under?: readonly string[]
  /** Its monotonic clock is this many milliseconds ahead of the machine's. */
  readonly aheadMs?: number
}

export interface WorkersOptions {
  /** The line that starts a worker; its set-up is added as the last word. */
  readonly program: readonly string[]
  readonly lay: () => Promise<Line>
  readonly clock?: ((rate?: number) => WorkerClock) | undefined
  readonly options: Omit<ConnectOptions, 'runtime'>
  readonly ttlMs: number
  readonly prefix: string
  readonly workloads: readonly Workload[]
  readonly lanes: number
  readonly seed: number
}

/** The beginning of the message that a worker is stuck. */
export const NEXT_TURNS = 'the next turns of '

/** A worker, its wire and its clock. */
export class Hand {
  readonly worker: WorkerProcess
  readonly wire: Wire | undefined
  readonly clock: WorkerClock | undefined
  /** Converts a time from its own clock to the machine's. */
  readonly machineTime: (at: number) => number

  constructor(
    worker: WorkerProcess,
    wire: Wire | undefined,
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
    return this.worker.alive
  }

  does<A extends keyof Acts>(act: A, ...words: Parameters<Acts[A]>): Promise<ReturnType<Acts[A]>> {
    return this.worker.ask(act, words[0]) as Promise<ReturnType<Acts[A]>>
  }
}

export class Workers {
  readonly registers: Registers
  readonly #options: WorkersOptions
  readonly #directory: string
  readonly #hands: Hand[] = []
  readonly #wires: Wire[] = []
  readonly #events: Event[] = []
  #looks: Looks | undefined
  #count = 0

  private constructor(options: WorkersOptions, directory: string, registers: Registers) {
    this.#options = options
    this.#directory = directory
    this.registers = registers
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

  /** Choose `count` different workers at random. */
  victims(random: Random, count: number): Hand[] {
    const left = [...this.hands]
    return Array.from({ length: count }, () => left.splice(left.indexOf(pick(random, left)), 1)[0]!)
  }

  /** Start another worker, and let it work. */
  async hire({ rate, under = [], aheadMs = 0 }: Peculiar = {}): Promise<Hand> {
    this.#count += 1
    const { program, lay, clock: clockOf, ...rest } = this.#options
    const process = `w${this.#count}`
    const { url, wire } = await lay()
    if (wire) this.#wires.push(wire)
    const history = join(this.#directory, `${process}.ndjson`)
    closeSync(openSync(history, 'a'))
    const setup: Setup = { ...rest, process, url, history, registers: this.registers.path }
    const clock = clockOf?.(rate)
    const line = [...under, ...program]
    // Every user of the machine can read the arguments of a command, and the URL may contain a password. So the URL goes into the
    // environment.
    const env = { ...globalThis.process.env, ...clock?.env, [SETUP]: JSON.stringify(setup) }
    const worker = new WorkerProcess({ name: process, line, env }, (event) =>
      this.#events.push(event),
    )
    const hand = new Hand(
      worker,
      wire,
      clock,
      (at) => (rate === undefined ? at : clock!.machineTime(at)) - aheadMs,
    )
    this.#hands.push(hand)
    await worker.ready
    await hand.does('work')
    return hand
  }

  /** The worker ends its turns, releases everything and exits. */
  async dismiss(hand: Hand): Promise<void> {
    await hand.does('rest')
    await hand.does('leave')
    await hand.worker.ends()
  }

  // Attacks

  /** @param process the worker that it strikes, if it is one worker */
  note(what: string, process = 'fault'): void {
    this.#events.push({ kind: 'fault', process, at: machineNow(), what })
  }

  /** Carry out a fault that ends live entries of these names. With `lateMs`, the entries may end up to that much later. */
  async forgets<T>(
    names: readonly string[],
    fault: () => Promise<T>,
    {
      lateMs = 0,
      closesConnections = false,
    }: { readonly lateMs?: number; readonly closesConnections?: boolean } = {},
  ): Promise<T> {
    const at = machineNow()
    try {
      return await fault()
    } finally {
      const until = machineNow() + lateMs
      for (const name of names)
        this.#events.push({
          kind: 'forgotten',
          process: 'fault',
          name,
          at,
          until,
          closesConnections,
        })
    }
  }

  /** The event loop of the worker is blocked for `ms`. */
  async block(hand: Hand, ms: number): Promise<void> {
    await this.#standsStill(hand, () => hand.does('block', { ms }))
  }

  /** The worker blocks its event loop until about the end of its lease, and then releases at once. */
  async linger(hand: Hand, beforeMs: number): Promise<Came> {
    this.note(`releases ${beforeMs.toFixed(1)} ms before its end`, hand.name)
    return this.#standsStill(hand, () => hand.does('linger', { beforeMs }))
  }

  async #standsStill<T>({ name }: Hand, act: () => Promise<T>): Promise<T> {
    const at = machineNow()
    const answer = await act()
    this.#events.push({ kind: 'pause', process: name, at, until: machineNow(), asleep: false })
    return answer
  }

  silence({ name, wire }: Hand, way: Way = 'both'): void {
    this.note(`is cut off (${way})`, name)
    wire!.silence(way)
  }

  /** The open connections of the worker fall silent. It can open new ones. */
  deaden({ name, wire }: Hand, way: Way): void {
    this.note(`has dead connections (${way})`, name)
    wire!.deaden(way)
  }

  slow({ name, wire }: Hand, ms: number): void {
    this.note(`has a slow network: ${ms} ms`, name)
    wire!.slow(ms, 'both', 0.5)
  }

  reset({ name, wire }: Hand): void {
    this.note('is disconnected', name)
    wire!.reset()
  }

  /** Its connections break, each at a random request, until `goesThrough`. The server gets these requests after `mend`. */
  keepBack({ name, wire }: Hand, random: Random): void {
    this.note('is disconnected, and what it has sent is late', name)
    wire!.breaksAt = () => random() < 0.1
  }

  goesThrough({ wire }: Hand): void {
    wire!.breaksAt = undefined
  }

  leap({ name, clock }: Hand, ms: number): void {
    this.note(`has a clock that leaps by ${Math.round(ms)} ms`, name)
    clock!.leap(ms)
  }

  /** Data that was kept back arrives. */
  mend({ name, wire }: Hand): void {
    this.note('is connected as before', name)
    wire?.heal()
  }

  // Progress of the workers

  /** Wait until each live worker has completed `more` turns. */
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

  healed(): void {
    this.#events.push({ kind: 'healed', process: 'fault', at: machineNow() })
  }

  /** Each worker ends its current turn and releases everything. Returns the codes of all errors that their requests ended with. */
  async leaves(): Promise<ReadonlySet<string>> {
    const codes = await Promise.all(this.hands.map((hand) => hand.does('rest')))
    const leaving = this.hands
    await Promise.all(leaving.map((hand) => hand.does('leave')))
    await Promise.all(leaving.map(({ worker }) => worker.ends()))
    return new Set(codes.flat())
  }

  /** The events that all workers recorded, and the attacks on them, in the order of time. Names are short: `x1`. */
  events(): Event[] {
    const written = this.#hands.flatMap(({ name, machineTime }) =>
      readEvents([join(this.#directory, `${name}.ndjson`)]).map((event) =>
        onMachineTime(event, machineTime),
      ),
    )
    return [...written, ...this.#events, ...this.registers.events]
      .map((event) => ('name' in event ? { ...event, name: basename(event.name) } : event))
      .sort((a, b) => a.at - b.at)
  }

  async end(): Promise<void> {
    await this.#looks?.end()
    await Promise.all(this.#hands.map(({ worker }) => worker.kill()))
    for (const { clock } of this.#hands) clock?.end()
    await Promise.all(this.#wires.map((wire) => wire.end()))
    await this.registers.end()
    rmSync(this.#directory, { recursive: true, force: true })
  }
}
