/**
 * The client in a worker process. Its concurrent generators each run random workloads in a loop. It
 * also executes the commands of the nemesis.
 */

import { spawn } from 'node:child_process'
import type { ConnectOptions } from '../../../src/connect/config.ts'
import type { Lease } from '../../../src/core/lease/lease.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { hostNow, sleep } from '../../harness/clocks/host-clock.ts'
import { FileRecorder } from '../../harness/history/history.ts'
import type { TokenHandover } from '../../harness/history/token-calls.ts'
import { serve } from '../../harness/processes/serve.ts'
import { SETUP_ENV } from '../../harness/processes/worker-process.ts'
import { pick, createRandom } from '../../harness/random.ts'
import { type Hold, LeaseRecorder } from './lease-recorder.ts'
import { LoadGenerator } from './load-generator.ts'
import { ProbeLocks } from './probe-locks.ts'
import { RegisterClient } from './register-client.ts'
import { connectToRelay, type RelayConnection } from './token-relay.ts'
import {
  acquireDetached,
  type LockClient,
  runIteration,
  takeOver,
  type Workload,
  type WorkloadContext,
} from './workloads.ts'

/** The settings of a worker, which it finds in its environment, as JSON. */
export interface ClientSetup {
  /** Its name in the history. */
  readonly process: string
  readonly url: string
  readonly options: Omit<ConnectOptions, 'runtime'>
  readonly ttlMs: number
  readonly history: string
  /** The path of the registers' socket. */
  readonly registers: string
  /** The path of the token relay's socket. */
  readonly relay: string
  readonly prefix: string
  readonly workloads: readonly Workload[]
  readonly concurrency: number
  readonly seed: number
}

/** The commands that a worker accepts. */
export interface Commands {
  /** Runs workloads continuously until `stopWorkloads`. */
  startWorkloads(): void
  /** Stops the workloads. Returns the error codes of all failed acquisitions. */
  stopWorkloads(): readonly string[]
  /** Returns the number of completed workload iterations. */
  countIterations(): number
  /** Acquires the lock and keeps it. Returns once it is granted. */
  acquire(argument: { readonly name: string; readonly ttlMs?: number | undefined }): {
    readonly fencingToken: number
  }
  /** Starts an acquisition without waiting for it. */
  startAcquire(argument: { readonly name: string; readonly ttlMs?: number }): void
  /**
   * Completes the critical section that `acquire` or `startAcquire` started: reads, writes and
   * releases.
   */
  finishSection(): SectionOutcome
  /** Acquires a detached lease, and returns its token without passing it to another worker. */
  acquireDetached(argument: { readonly name: string; readonly ttlMs: number }): TokenHandover
  /** Renews and releases a detached lease. */
  takeOver(argument: TokenHandover): void
  /** Starts `count` concurrent acquisitions. Returns when all were granted and released. */
  burst(argument: { readonly name: string; readonly count: number }): void
  /** Saturates the server, and returns this worker's successful calls per second. */
  measureThroughput(): number
  /** Starts `calls` calls within one second, and holds locks with this TTL until all have ended. */
  overload(argument: { readonly calls: number; readonly ttlMs: number }): void
  /** The steps of the handover probe. See `ProbeLocks`. */
  probeEnqueue(argument: { readonly name: string }): void
  probeAwaitGrant(argument: { readonly name: string }): void
  probeRelease(argument: { readonly name: string }): void
  park(argument: { readonly name: string }): void
  unpark(): void
  /** Starts a child process that lives for `ms`, with default inheritance. */
  spawn(argument: { readonly ms: number }): void
  /** Blocks the event loop for `ms`. */
  block(argument: { readonly ms: number }): void
  /**
   * Blocks the event loop until `beforeMs` before the lease's deadline, then releases. A negative
   * value releases after the deadline.
   */
  releaseAtDeadline(argument: { readonly beforeMs: number }): SectionOutcome
  /** Closes the client, which releases all locks. */
  close(): void
}

/**
 * The outcome of a critical section: the fenced register accepted or rejected the write, the lock
 * was released without a write, or the acquisition failed with this error code.
 */
export type SectionOutcome = 'written' | 'rejected' | 'released' | (string & {})

/** The backoff after a failed acquisition. */
const BACKOFF_MS = 20
const WAIT_MS = 60_000
/** The number of locks that each worker holds during an overload. */
const HELD_LOCKS = 10
/** The interval of the event loop check, and the lag above which it records a pause. */
const [LAG_CHECK_INTERVAL_MS, MAX_LAG_MS] = [50, 150]

interface CriticalSection {
  readonly granted: Promise<Hold<Lease>>
  readonly finished: Promise<SectionOutcome>
  proceed(): void
}

class Client {
  readonly #setup: ClientSetup
  readonly #recorder: LeaseRecorder
  readonly #registers: RegisterClient
  readonly #context: WorkloadContext
  readonly #load: LoadGenerator
  readonly #probe: ProbeLocks
  readonly #relay: RelayConnection
  /** The critical sections in progress whose tokens came from the relay. */
  readonly #takeovers = new Set<Promise<void>>()
  readonly #codes = new Set<string>()
  #generators: readonly Promise<void>[] = []
  #isStopping = false
  #iterations = 0
  #section: CriticalSection | undefined
  isClosed = false

  constructor(setup: ClientSetup, locks: LockClient, registers: RegisterClient) {
    this.#setup = setup
    this.#registers = registers
    this.#load = new LoadGenerator(locks, `${setup.prefix}load-${setup.process}-`)
    this.#probe = new ProbeLocks(locks)
    this.#recorder = new LeaseRecorder(setup.process, new FileRecorder(setup.history, hostNow))
    this.#context = {
      locks,
      recorder: this.#recorder,
      registers,
      prefix: setup.prefix,
      ttlMs: setup.ttlMs,
      random: createRandom(setup.seed, setup.process),
      endedHolds: [],
      handOver: (handover) => this.#relay.send(handover),
    }
    this.#relay = connectToRelay(setup.relay, (handover) => {
      const takeover = takeOver(this.#context, handover)
      this.#takeovers.add(takeover)
      void takeover.then(() => this.#takeovers.delete(takeover))
    })
    this.#monitorEventLoop(hostNow())
  }

  readonly commands: {
    readonly [A in keyof Commands]: (argument: Parameters<Commands[A]>[0]) => unknown
  } = {
    startWorkloads: () => {
      this.#isStopping = false
      this.#generators = Array.from({ length: this.#setup.concurrency }, (_, index) =>
        this.#runGenerator(index),
      )
    },
    stopWorkloads: async () => {
      this.#isStopping = true
      await Promise.all(this.#generators)
      return [...this.#codes]
    },
    countIterations: () => this.#iterations,
    acquire: async ({ name, ttlMs }) => {
      const { lease } = await this.#startSection(name, ttlMs).granted
      return { fencingToken: lease.fencingToken }
    },
    startAcquire: ({ name, ttlMs }) => void this.#startSection(name, ttlMs),
    finishSection: () => {
      this.#section?.proceed()
      return this.#section?.finished
    },
    acquireDetached: ({ name, ttlMs }) =>
      acquireDetached(this.#context, name, ttlMs, { wait: WAIT_MS }),
    takeOver: (handover) => takeOver(this.#context, handover),
    burst: async ({ name, count }) => {
      const lockOnce = async (): Promise<void> => void (await (await this.#acquire(name)).release())
      await Promise.all(Array.from({ length: count }, lockOnce))
    },
    measureThroughput: () => this.#load.measureThroughput(),
    overload: async ({ calls, ttlMs }) => {
      const { prefix, process } = this.#setup
      const holds = await Promise.all(
        Array.from({ length: HELD_LOCKS }, (_, index) =>
          this.#acquire(`${prefix}held-${process}-${index}`, ttlMs),
        ),
      )
      const startedAt = hostNow()
      const failures = await this.#load.offer(calls)
      const held = holds.map(({ id }) => id)
      this.#recorder.record(
        { kind: 'overload', until: hostNow(), calls, failures, held },
        startedAt,
      )
      await Promise.all(holds.map((hold) => hold.release()))
    },
    probeEnqueue: ({ name }) => this.#probe.enqueue(name),
    probeAwaitGrant: ({ name }) => this.#probe.awaitGrant(name),
    probeRelease: ({ name }) => this.#probe.release(name),
    park: ({ name }) => this.#probe.park(name),
    unpark: () => this.#probe.unpark(),
    spawn: ({ ms }) => {
      spawn(process.execPath, ['-e', `setTimeout(() => {}, ${ms})`], { stdio: 'ignore' }).unref()
    },
    block: ({ ms }) => blockUntil(hostNow() + ms),
    releaseAtDeadline: async ({ beforeMs }) => {
      const hold = await this.#section!.granted
      blockUntil(hostNow() + hold.lease.remainingMs - beforeMs)
      this.#section = undefined
      return hold.release()
    },
    close: async () => {
      this.#relay.end()
      await Promise.all(this.#takeovers)
      await this.#context.locks.close()
      this.isClosed = true
      this.#registers.end()
    },
  }

  /**
   * Records event loop stalls as pauses. Whatever their cause, even machine load, user code cannot
   * detect a loss during one.
   */
  #monitorEventLoop(since: number): void {
    realRuntime.after(LAG_CHECK_INTERVAL_MS, () => {
      const now = hostNow()
      if (now - since > LAG_CHECK_INTERVAL_MS + MAX_LAG_MS)
        this.#recorder.record({ kind: 'pause', until: now, isSuspended: false }, since)
      if (!this.isClosed) this.#monitorEventLoop(now)
    })
  }

  async #runGenerator(index: number): Promise<void> {
    const random = createRandom(this.#setup.seed, this.#setup.process, index)
    while (!this.#isStopping) {
      try {
        await runIteration(pick(random, this.#setup.workloads), { ...this.#context, random })
        this.#iterations += 1
      } catch (error) {
        this.#codes.add(String((error as { readonly code?: unknown }).code ?? error))
        await sleep(BACKOFF_MS)
      }
    }
  }

  #startSection(name: string, ttlMs?: number): CriticalSection {
    let proceed = (): void => {}
    const mayProceed = new Promise<void>((resolve) => (proceed = resolve))
    const granted = this.#acquire(name, ttlMs)
    granted.catch(() => {})
    const finished = granted
      .then((hold) => this.#runSection(hold, mayProceed))
      .catch((error: unknown) => String((error as { readonly code?: unknown }).code ?? error))
    return (this.#section = { granted, finished, proceed })
  }

  async #acquire(name: string, ttl = this.#setup.ttlMs): Promise<Hold<Lease>> {
    const { locks } = this.#context
    const hold = await this.#recorder.acquire({
      names: [name],
      waits: true,
      take: (label): Promise<Lease | undefined> =>
        locks.acquire(name, { label, ttl, wait: WAIT_MS }),
      fencingTokens: ({ fencingToken }) => [fencingToken],
    })
    return hold!
  }

  async #runSection(hold: Hold<Lease>, mayProceed: Promise<void>): Promise<SectionOutcome> {
    const { registers } = this.#context
    const { name, fencingToken } = hold.lease
    const accessor = {
      process: this.#setup.process,
      hold: hold.id,
      fencingToken: Number(fencingToken),
      mode: 'exclusive',
    } as const
    const read = await registers.read(name, accessor)
    await mayProceed
    try {
      hold.check()
    } catch {
      // The lease is lost. Write anyway, to test that the fenced register rejects it.
    }
    const [fenced] = await registers.write(name, accessor, read)
    await hold.release()
    return fenced.accepted ? 'written' : 'rejected'
  }
}

function blockUntil(end: number): void {
  while (hostNow() < end);
}

/**
 * Runs a worker process.
 *
 * @param open - Returns the lock client under test.
 */
export async function runClient(
  open: (setup: ClientSetup) => LockClient | Promise<LockClient>,
): Promise<void> {
  const setup = JSON.parse(process.env[SETUP_ENV]!) as ClientSetup
  const client = new Client(setup, await open(setup), await RegisterClient.open(setup.registers))
  const commands = client.commands as Readonly<Record<string, (argument: unknown) => unknown>>
  serve(
    (command, argument) => commands[command]!(argument),
    () => client.isClosed,
  )
}
