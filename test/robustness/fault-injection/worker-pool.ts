/**
 * The worker processes of a test, with one method for each fault, which is recorded in the
 * history. Each worker connects through its own proxy if the server allows that.
 */

import { closeSync, existsSync, mkdtempSync, openSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import type { ConnectOptions } from '../../../src/connect/config.ts'
import { eventually, hostNow, convertToHostTime } from '../../harness/clocks/host-clock.ts'
import { type Event, type Fault, readEvents } from '../../harness/history/history.ts'
import { SETUP_ENV, WorkerProcess } from '../../harness/processes/worker-process.ts'
import type { Direction, FaultProxy } from '../../harness/proxies/tcp-proxy.ts'
import { createRandom, pick, type Random } from '../../harness/random.ts'
import type { Commands, SectionOutcome, ClientSetup } from './client.ts'
import { ClockSteps } from './clock-steps.ts'
import { PlainClient } from './plain-client.ts'
import { QueueObserver } from './queue-observer.ts'
import { RegisterServer } from './register-server.ts'
import { TokenRelay } from './token-relay.ts'
import { allNames, exclusiveNames, type Workload } from './workloads.ts'

/** A worker's connection to the server. */
export interface Endpoint {
  readonly url: string
  /** The proxy, if there is one. */
  readonly proxy?: FaultProxy | undefined
}

/** The clocks of a worker. */
export interface WorkerClock {
  /** The environment that its process is started with. */
  readonly env: NodeJS.ProcessEnv
  /** Shifts the wall clock by `ms`, which may be negative. */
  jump(ms: number): void
  /** Converts a time of the worker's monotonic clock to the host's. */
  toHostTime(at: number): number
  end(): void
}

/** Special conditions for a worker that a fault starts. */
export interface WorkerConditions {
  /** The speed of its clocks; 0.9 is slow. */
  readonly rate?: number
  /** How far its wall clock is ahead of the host's. May be negative. */
  readonly wallOffsetMs?: number
  /** A command prefix, such as `['unshare', '-n']`. */
  readonly commandPrefix?: readonly string[]
  /** Its monotonic clock is this many milliseconds ahead of the host's. */
  readonly aheadMs?: number
}

export interface WorkerPoolOptions {
  /** The command line that starts a worker. */
  readonly program: readonly string[]
  readonly createEndpoint: () => Promise<Endpoint>
  readonly clock?: ((rate?: number) => WorkerClock) | undefined
  /** See `Environment.isLocal`. */
  readonly isLocal?: boolean
  /** See `Environment.hasPlainClient`. */
  readonly hasPlainClient?: boolean
  /** See `Environment.lateExpiryMs`. */
  readonly lateExpiryMs?: number | undefined
  readonly options: Omit<ConnectOptions, 'runtime'>
  readonly ttlMs: number
  readonly prefix: string
  readonly workloads: readonly Workload[]
  readonly concurrency: number
  readonly seed: number
}

/** Part of the error message for a worker that makes no progress. */
export const NO_PROGRESS_MESSAGE = 'the next grants to '

/** A worker with its proxy and its clock. */
export class Worker {
  readonly process: WorkerProcess
  readonly proxy: FaultProxy | undefined
  readonly clock: WorkerClock | undefined
  /** Converts a time from its own clock to the host's. */
  readonly toHostTime: (at: number) => number

  constructor(
    process: WorkerProcess,
    proxy: FaultProxy | undefined,
    clock: WorkerClock | undefined,
    toHostTime: (at: number) => number,
  ) {
    this.process = process
    this.proxy = proxy
    this.clock = clock
    this.toHostTime = toHostTime
  }

  get name(): string {
    return this.process.name
  }

  get isAlive(): boolean {
    return this.process.isAlive
  }

  call<A extends keyof Commands>(
    command: A,
    ...args: Parameters<Commands[A]>
  ): Promise<ReturnType<Commands[A]>> {
    return this.process.call<ReturnType<Commands[A]>>(command, args[0])
  }

  /**
   * Stops the workloads, and returns the error codes of their failed acquisitions.
   *
   * @throws If an acquisition does not end, which violates liveness.
   */
  async stopWorkloads(): Promise<readonly string[]> {
    let hasStopped = false
    const stopping = this.call('stopWorkloads')
    void Promise.allSettled([stopping]).then(() => (hasStopped = true))
    await eventually(() => hasStopped, `${NO_PROGRESS_MESSAGE}${this.name}`)
    return stopping
  }
}

export class WorkerPool {
  readonly registers: RegisterServer
  readonly #options: WorkerPoolOptions
  readonly #directory: string
  readonly #relay: TokenRelay
  readonly #workers: Worker[] = []
  readonly #proxies: FaultProxy[] = []
  readonly #events: Event[] = []
  readonly #clockSteps = new ClockSteps()
  #observer: QueueObserver | undefined
  #plainClient: PlainClient | undefined
  #count = 0

  private constructor(
    options: WorkerPoolOptions,
    directory: string,
    registers: RegisterServer,
    relay: TokenRelay,
  ) {
    this.#options = options
    this.#directory = directory
    this.registers = registers
    this.#relay = relay
  }

  static async start(count: number, options: WorkerPoolOptions): Promise<WorkerPool> {
    // Use memory if possible, because each event is a separate write.
    const directory = mkdtempSync(
      join(existsSync('/dev/shm') ? '/dev/shm' : tmpdir(), 'holdfast-verify-'),
    )
    const pool = new WorkerPool(
      options,
      directory,
      await RegisterServer.start(join(directory, 'registers')),
      await TokenRelay.start(join(directory, 'relay'), createRandom(options.seed, 'relay')),
    )
    try {
      await Promise.all(Array.from({ length: count }, () => pool.addWorker()))
      const { url, proxy } = await options.createEndpoint()
      if (proxy) pool.#proxies.push(proxy)
      pool.#observer = new QueueObserver(url, options.options, allNames(options.prefix), (event) =>
        pool.#events.push(event),
      )
      if (options.hasPlainClient)
        pool.#plainClient = new PlainClient({
          url,
          names: exclusiveNames(options.prefix),
          ttlMs: options.ttlMs,
          random: createRandom(options.seed, 'plain'),
          record: (event) => pool.#events.push(event),
        })
    } catch (error) {
      await pool.end()
      throw error
    }
    return pool
  }

  get prefix(): string {
    return this.#options.prefix
  }

  get ttlMs(): number {
    return this.#options.ttlMs
  }

  get hasPlainClient(): boolean {
    return this.#plainClient !== undefined
  }

  /** Returns a duration after which the server has expired a lease, plus `extraTtls` TTLs. */
  getOutageMs(extraTtls: number): number {
    return this.ttlMs * (1.1 + extraTtls) + (this.#options.lateExpiryMs ?? 0)
  }

  get workers(): readonly Worker[] {
    return this.#workers.filter(({ isAlive }) => isAlive)
  }

  /** Picks `count` distinct workers at random. */
  pickWorkers(random: Random, count: number): Worker[] {
    const left = [...this.workers]
    return Array.from({ length: count }, () => left.splice(left.indexOf(pick(random, left)), 1)[0]!)
  }

  /** Starts another worker and its workloads. */
  async addWorker({
    rate,
    wallOffsetMs = 0,
    commandPrefix = [],
    aheadMs = 0,
  }: WorkerConditions = {}): Promise<Worker> {
    this.#count += 1
    const { program, createEndpoint, clock: createClock, isLocal: _, ...rest } = this.#options
    const name = `w${this.#count}`
    const { url, proxy } = await createEndpoint()
    if (proxy) this.#proxies.push(proxy)
    const history = join(this.#directory, `${name}.ndjson`)
    closeSync(openSync(history, 'a'))
    const setup: ClientSetup = {
      ...rest,
      process: name,
      url,
      history,
      registers: this.registers.path,
      relay: this.#relay.path,
    }
    const clock = createClock?.(rate)
    clock?.jump(wallOffsetMs)
    const argv = [...commandPrefix, ...program]
    // Pass the setup in the environment: the URL may contain a password, and arguments are visible
    // to all users of the host.
    const env = { ...process.env, ...clock?.env, [SETUP_ENV]: JSON.stringify(setup) }
    const child = new WorkerProcess({ name, argv, env }, (event) => this.#events.push(event))
    const worker = new Worker(
      child,
      proxy,
      clock,
      (at) => (rate === undefined ? at : clock!.toHostTime(at)) - aheadMs,
    )
    this.#workers.push(worker)
    await child.ready
    await worker.call('startWorkloads')
    return worker
  }

  /** Stops the worker's workloads, closes its client, and waits for it to exit. */
  async removeWorker(worker: Worker): Promise<void> {
    await worker.stopWorkloads()
    await worker.call('close')
    await worker.process.waitForExit()
  }

  // Faults

  /** @param name - The affected worker, if there is exactly one. */
  recordFault(
    description: string,
    name = 'fault',
    details: Pick<Fault, 'tooSlowProcess'> = {},
  ): void {
    this.#events.push({ kind: 'fault', process: name, at: hostNow(), description, ...details })
  }

  /**
   * Runs a fault that removes live requests for these names, and records the data loss. The removal
   * may take effect up to `lateMs` later.
   */
  async loseData<T>(
    names: readonly string[],
    fault: () => Promise<T>,
    { lateMs = 0 }: { readonly lateMs?: number } = {},
  ): Promise<T> {
    const at = hostNow()
    try {
      return await fault()
    } finally {
      const until = hostNow() + lateMs
      for (const name of names)
        this.#events.push({ kind: 'data-loss', process: 'fault', name, at, until })
    }
  }

  /** Blocks the worker's event loop for `ms`. */
  async block(worker: Worker, ms: number): Promise<void> {
    await this.#recordPause(worker, () => worker.call('block', { ms }))
  }

  /** Blocks the worker's event loop until about its lease's deadline, and then releases. */
  async releaseAtDeadline(worker: Worker, beforeMs: number): Promise<SectionOutcome> {
    this.recordFault(`releases ${beforeMs.toFixed(1)} ms before its end`, worker.name)
    return this.#recordPause(worker, () => worker.call('releaseAtDeadline', { beforeMs }))
  }

  async #recordPause<T>({ name }: Worker, block: () => Promise<T>): Promise<T> {
    const at = hostNow()
    const result = await block()
    this.#events.push({ kind: 'pause', process: name, at, until: hostNow(), isSuspended: false })
    return result
  }

  partition({ name, proxy }: Worker, direction: Direction = 'both'): void {
    this.recordFault(`is partitioned (${direction})`, name)
    proxy!.blackhole(direction)
  }

  /** Withholds data on the worker's open connections. New connections work. */
  blackholeOpen({ name, proxy }: Worker, direction: Direction): void {
    this.recordFault(`has dead connections (${direction})`, name)
    proxy!.blackholeOpen(direction)
  }

  delay({ name, proxy }: Worker, ms: number): void {
    this.recordFault(`has a slow network: ${ms} ms`, name)
    proxy!.delay(ms, 'both', 0.5)
  }

  /** Delays only the replies, so the server runs each command long before the worker knows. */
  delayReplies({ name, proxy }: Worker, ms: number): void {
    this.recordFault(`gets slow replies: ${ms} ms`, name)
    proxy!.delay(ms, 'down')
  }

  reset({ name, proxy }: Worker): void {
    this.recordFault('is disconnected', name)
    proxy!.reset()
  }

  /**
   * Resets the worker's connections at random requests, until `stopResetting`. The server receives
   * those requests after `heal`.
   */
  startResetting({ name, proxy }: Worker, random: Random): void {
    this.recordFault('is disconnected, and its in-flight commands are delayed', name)
    proxy!.resetWhen = () => random() < 0.1
  }

  stopResetting({ proxy }: Worker): void {
    proxy!.resetWhen = undefined
  }

  jumpClock({ name, clock }: Worker, ms: number): void {
    this.recordFault(`has a clock that jumps by ${Math.round(ms)} ms`, name)
    const at = hostNow()
    clock!.jump(ms)
    if (this.#options.isLocal) this.#clockSteps.record(ms, at, hostNow())
  }

  /** Heals the worker's proxy, which delivers withheld data. */
  heal({ name, proxy }: Worker): void {
    this.recordFault('is reconnected', name)
    proxy?.heal()
  }

  // Progress of the workers

  /** Waits until each live worker has completed `more` iterations, and the plain client one. */
  async waitForProgress(more = 2): Promise<void> {
    // A worker that exits between two calls would otherwise leave the pool unnoticed.
    for (const { process } of this.#workers) process.checkNotCrashed()
    const before = await Promise.all(
      this.workers.map(async (worker) => [worker, await worker.call('countIterations')] as const),
    )
    await Promise.all(
      before.map(([worker, iterations]) =>
        eventually(
          async () =>
            !worker.isAlive || (await worker.call('countIterations')) >= iterations + more,
          `${NO_PROGRESS_MESSAGE}${worker.name}`,
        ),
      ),
    )
    await this.#plainClient?.waitForGrant()
  }

  record(events: readonly Event[]): void {
    this.#events.push(...events)
  }

  recordHealed(): void {
    this.#events.push({ kind: 'healed', process: 'fault', at: hostNow() })
  }

  /**
   * Shuts all workers down gracefully. Returns the error codes of all their failed acquisitions.
   */
  async shutDown(): Promise<ReadonlySet<string>> {
    const codes = await Promise.all(this.workers.map((worker) => worker.stopWorkloads()))
    const closing = this.workers
    await Promise.all(closing.map((worker) => worker.call('close')))
    await Promise.all(closing.map(({ process }) => process.waitForExit()))
    return new Set(codes.flat())
  }

  /**
   * Returns all recorded events and faults, ordered by time, with the prefix removed from names.
   */
  events(): Event[] {
    const written = this.#workers.flatMap(({ name, toHostTime }) =>
      readEvents([join(this.#directory, `${name}.ndjson`)]).map((event) =>
        convertToHostTime(event, toHostTime),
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
    await this.#observer?.end()
    await this.#plainClient?.end()
    await Promise.all(this.#workers.map(({ process }) => process.kill()))
    for (const { clock } of this.#workers) clock?.end()
    await Promise.all(this.#proxies.map((proxy) => proxy.end()))
    await this.registers.end()
    await this.#relay.end()
    rmSync(this.#directory, { recursive: true, force: true })
  }
}
