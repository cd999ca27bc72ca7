/**
 * The logic of a worker process. It runs workloads in concurrent lanes, and executes the trial's
 * commands.
 */
import { spawn } from 'node:child_process'
import type { ConnectOptions } from '../../src/config.ts'
import type { Lease } from '../../src/core/lease/lease.ts'
import { realRuntime } from '../../src/runtime/runtime.ts'
import { FileRecorder } from '../../harness/history/history.ts'
import type { TokenHandover } from '../../harness/history/token-calls.ts'
import { hostNow, sleep } from '../../harness/clocks/host-clock.ts'
import { LoadGenerator } from './load-generator.ts'
import { ProbeLocks } from './probe-locks.ts'
import { SETUP_ENV } from '../../harness/processes/worker-process.ts'
import { pick, createRandom } from '../../harness/random.ts'
import { serve } from '../../harness/processes/serve.ts'
import type { RelayConnection } from './token-relay.ts'
import { connectToRelay } from './token-relay.ts'
import { Visits } from './visits.ts'
import type { Hold } from './witness.ts'
import { Witness } from './witness.ts'
import type { Actor, Locking, Workload } from './workloads.ts'
import { acquireDetached, takeOver, takeTurn } from './workloads.ts'

/** The settings of a worker, which it finds in its environment, as JSON. */
export interface Setup {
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
  readonly lanes: number
  readonly seed: number
}

/** The commands that a worker accepts. */
export interface Acts {
  /** Runs workloads continuously until `rest`. */
  work(): void
  /** Stops the workloads. Returns the error codes of all failed acquisitions. */
  rest(): readonly string[]
  /** Returns the number of completed workload iterations. */
  turns(): number
  /** Acquires the lock and keeps it. Returns once it is granted. */
  enter(word: { readonly name: string; readonly ttlMs?: number | undefined }): {
    readonly fencingToken: number
  }
  /** Starts an acquisition without waiting for it. */
  beg(word: { readonly name: string }): void
  /** Completes the critical section that `enter` or `beg` started: reads, writes and releases. */
  finish(): Came
  /** Acquires a detached lease, and returns its token without passing it to another worker. */
  acquireDetached(word: { readonly name: string; readonly ttlMs: number }): TokenHandover
  /** Renews and releases a detached lease. */
  takeOver(word: TokenHandover): void
  /** Starts `count` concurrent acquisitions. Returns when all were granted and released. */
  crowd(word: { readonly name: string; readonly count: number }): void
  /** Saturates the server, and returns this worker's successful calls per second. */
  measureThroughput(): number
  /** Starts `calls` calls within one second, and holds locks with this TTL until all have ended. */
  overload(word: { readonly calls: number; readonly ttlMs: number }): void
  /** The steps of the handover probe. See `ProbeLocks`. */
  probeEnqueue(word: { readonly name: string }): void
  probeAwaitGrant(word: { readonly name: string }): void
  probeRelease(word: { readonly name: string }): void
  park(word: { readonly name: string }): void
  unpark(): void
  /** Starts a child process that lives for `ms`, with default inheritance. */
  spawn(word: { readonly ms: number }): void
  /** Blocks the event loop for `ms`. */
  block(word: { readonly ms: number }): void
  /**
   * Blocks the event loop until `beforeMs` before the lease's deadline, then releases. A negative
   * value releases after the deadline.
   */
  linger(word: { readonly beforeMs: number }): Came
  /** Closes the client, which releases all locks. */
  leave(): void
}

/**
 * The outcome of a critical section: the fenced register accepted or rejected the write, the lock
 * was released without a write, or the acquisition failed with this error code.
 */
export type Came = 'written' | 'refused' | 'released' | (string & {})

/** The backoff after a failed acquisition. */
const AGAIN_MS = 20
const WAIT_MS = 60_000
/** The number of locks that each worker holds during an overload. */
const HELD_LOCKS = 10
/** The interval of the event loop check, and the lag above which it records a pause. */
const [TURNS_EVERY_MS, MAX_LAG_MS] = [50, 150]

interface Visit {
  readonly inside: Promise<Hold<Lease>>
  readonly finished: Promise<Came>
  go(): void
}

class Player {
  readonly #setup: Setup
  readonly #witness: Witness
  readonly #visits: Visits
  readonly #actor: Actor
  readonly #load: LoadGenerator
  readonly #probe: ProbeLocks
  readonly #relay: RelayConnection
  /** The critical sections in progress whose tokens came from the relay. */
  readonly #takeovers = new Set<Promise<void>>()
  readonly #codes = new Set<string>()
  #lanes: readonly Promise<void>[] = []
  #resting = false
  #turns = 0
  #visit: Visit | undefined
  left = false

  constructor(setup: Setup, locks: Locking, visits: Visits) {
    this.#setup = setup
    this.#visits = visits
    this.#load = new LoadGenerator(locks, `${setup.prefix}load-${setup.process}-`)
    this.#probe = new ProbeLocks(locks)
    this.#witness = new Witness(setup.process, new FileRecorder(setup.history, hostNow))
    this.#actor = {
      locks,
      witness: this.#witness,
      visits,
      prefix: setup.prefix,
      ttlMs: setup.ttlMs,
      random: createRandom(setup.seed, setup.process),
      late: [],
      handOver: (handover) => this.#relay.send(handover),
    }
    this.#relay = connectToRelay(setup.relay, (handover) => {
      const takeover = takeOver(this.#actor, handover)
      this.#takeovers.add(takeover)
      void takeover.then(() => this.#takeovers.delete(takeover))
    })
    this.#watchTurns(hostNow())
  }

  readonly acts: { readonly [A in keyof Acts]: (word: Parameters<Acts[A]>[0]) => unknown } = {
    work: () => {
      this.#resting = false
      this.#lanes = Array.from({ length: this.#setup.lanes }, (_, lane) => this.#lane(lane))
    },
    rest: async () => {
      this.#resting = true
      await Promise.all(this.#lanes)
      return [...this.#codes]
    },
    turns: () => this.#turns,
    enter: async ({ name, ttlMs }) => {
      const { lease } = await this.#begin(name, ttlMs).inside
      return { fencingToken: lease.fencingToken }
    },
    beg: ({ name }) => void this.#begin(name),
    finish: () => {
      this.#visit?.go()
      return this.#visit?.finished
    },
    acquireDetached: ({ name, ttlMs }) =>
      acquireDetached(this.#actor, name, ttlMs, { wait: WAIT_MS }),
    takeOver: (handover) => takeOver(this.#actor, handover),
    crowd: async ({ name, count }) => {
      const turn = async (): Promise<void> => void (await (await this.#ask(name)).release())
      await Promise.all(Array.from({ length: count }, turn))
    },
    measureThroughput: () => this.#load.measureThroughput(),
    overload: async ({ calls, ttlMs }) => {
      const { prefix, process } = this.#setup
      const holds = await Promise.all(
        Array.from({ length: HELD_LOCKS }, (_, index) =>
          this.#ask(`${prefix}held-${process}-${index}`, ttlMs),
        ),
      )
      const startedAt = hostNow()
      const failures = await this.#load.offer(calls)
      const held = holds.map(({ id }) => id)
      this.#witness.note({ kind: 'overload', until: hostNow(), calls, failures, held }, startedAt)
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
    linger: async ({ beforeMs }) => {
      const hold = await this.#visit!.inside
      blockUntil(hostNow() + hold.lease.remainingMs - beforeMs)
      this.#visit = undefined
      return hold.release()
    },
    leave: async () => {
      this.#relay.end()
      await Promise.all(this.#takeovers)
      await this.#actor.locks.close()
      this.left = true
      this.#visits.end()
    },
  }

  /**
   * Records event loop stalls as pauses. Whatever their cause, even machine load, user code cannot
   * detect a loss during one.
   */
  #watchTurns(since: number): void {
    realRuntime.after(TURNS_EVERY_MS, () => {
      const now = hostNow()
      if (now - since > TURNS_EVERY_MS + MAX_LAG_MS)
        this.#witness.note({ kind: 'pause', until: now, isSuspended: false }, since)
      if (!this.left) this.#watchTurns(now)
    })
  }

  async #lane(lane: number): Promise<void> {
    const random = createRandom(this.#setup.seed, this.#setup.process, lane)
    while (!this.#resting) {
      try {
        await takeTurn(pick(random, this.#setup.workloads), { ...this.#actor, random })
        this.#turns += 1
      } catch (error) {
        this.#codes.add(String((error as { readonly code?: unknown }).code ?? error))
        await sleep(AGAIN_MS)
      }
    }
  }

  #begin(name: string, ttlMs?: number): Visit {
    let go = (): void => {}
    const gone = new Promise<void>((resolve) => (go = resolve))
    const inside = this.#ask(name, ttlMs)
    inside.catch(() => {})
    const finished = inside
      .then((hold) => this.#section(hold, gone))
      .catch((error: unknown) => String((error as { readonly code?: unknown }).code ?? error))
    return (this.#visit = { inside, finished, go })
  }

  async #ask(name: string, ttl = this.#setup.ttlMs): Promise<Hold<Lease>> {
    const { locks } = this.#actor
    const hold = await this.#witness.asks({
      names: [name],
      waits: true,
      take: (label): Promise<Lease | undefined> =>
        locks.acquire(name, { label, ttl, wait: WAIT_MS }),
      fencingTokens: ({ fencingToken }) => [fencingToken],
    })
    return hold!
  }

  async #section(hold: Hold<Lease>, gone: Promise<void>): Promise<Came> {
    const { visits } = this.#actor
    const { name, fencingToken } = hold.lease
    const visitor = {
      process: this.#setup.process,
      hold: hold.id,
      fencingToken: Number(fencingToken),
      mode: 'exclusive',
    } as const
    const read = await visits.read(name, visitor)
    await gone
    try {
      hold.check()
    } catch {
      // The lease is lost. Write anyway, to test that the fenced register rejects it.
    }
    const [fenced] = await visits.write(name, visitor, read)
    await hold.release()
    return fenced.accepted ? 'written' : 'refused'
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
export async function play(open: (setup: Setup) => Locking | Promise<Locking>): Promise<void> {
  const setup = JSON.parse(process.env[SETUP_ENV]!) as Setup
  const player = new Player(setup, await open(setup), await Visits.open(setup.registers))
  const acts = player.acts as Readonly<Record<string, (word: unknown) => unknown>>
  serve(
    (act, word) => acts[act]!(word),
    () => player.left,
  )
}
