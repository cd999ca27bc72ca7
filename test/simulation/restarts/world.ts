/** Runs a plan with restarts: real clients on one backend in memory, which can lose its data. */

import { AsyncLocalStorage } from 'node:async_hooks'
import type { Backend, BackendEvent, Command, QueueSnapshot } from '../../../src/contract.ts'
import type { StoredRecord } from '../../../src/jobs/records.ts'
import type { JobContext } from '../../../src/jobs/types.ts'
import type { Locks } from '../../../src/locks.ts'
import type { TableState } from '../../../src/queue/lock-table.ts'
import { sleepFor } from '../../../src/runtime/runtime.ts'
import { type SimulatedRuntime, SimulatedTime } from '../../../src/testing/simulated.ts'
import { MINUTE_MS } from '../../../src/util/time-units.ts'
import { createBackendView } from '../../harness/helpers/backend-view.ts'
import { createFaultyBackend, type Fault } from '../../harness/proxies/faulty-backend.ts'
import type { Library } from '../library.ts'
import { Random } from '../random.ts'
import type { Process, RestartHistory, Run } from './history.ts'
import {
  DEPLOYED_AT,
  DURATION_MS,
  MAX_RUN_MS,
  MAX_SKEW_MS,
  PERIOD_MS,
  type RestartPlan,
  type Step,
} from './plan.ts'

const STREAM_ID = 15_001
const JOB = 'report'
const LOG_QUEUE = `job:${JOB}`
const EPOCH_AT = Date.UTC(2026, 0)

interface Client {
  readonly process: Process
  readonly locks: Locks
  readonly runtime: SimulatedRuntime
  readonly random: Random
  readonly listeners: Set<(event: BackendEvent) => void>
}

export class RestartWorld {
  readonly history: RestartHistory = { processes: [], runs: [], writes: [], losses: [] }
  readonly traceLines: string[] = []
  readonly #seed: number
  readonly #plan: RestartPlan
  readonly #library: Library
  readonly #isTraced: boolean
  readonly #time: SimulatedTime
  readonly #runtimes: SimulatedRuntime[] = []
  /** Outlives the replicas, and starts them again. */
  readonly #supervisor: SimulatedRuntime
  readonly #server: Server
  readonly #operator: Client
  /** The replicas that are up, by name. */
  readonly #replicas = new Map<string, Client>()
  /** Called from inside a run, `close` would not wait for that run. */
  readonly #runOutside = AsyncLocalStorage.snapshot()
  readonly #empty: TableState
  #snapshot: TableState

  constructor(seed: number, plan: RestartPlan, library: Library, isTraced: boolean) {
    this.#seed = seed
    this.#plan = plan
    this.#library = library
    this.#isTraced = isTraced
    this.#time = new SimulatedTime(seed)
    this.#supervisor = this.#createRuntime('server', 0)
    this.#server = createServer(library, this.#supervisor)
    this.#snapshot = this.#empty = this.#server.dump()
    this.#operator = this.#connect('operator')
  }

  async run(): Promise<void> {
    try {
      await this.#time.advance(DEPLOYED_AT)
      for (const replica of this.#plan.replicas) this.#start(replica)
      for (const step of this.#plan.steps.filter(({ at }) => at < DURATION_MS)) {
        await this.#time.advance(Math.max(0, step.at - this.#time.now))
        this.#trace(JSON.stringify({ ...step, at: undefined }))
        this.#play(step)
      }
      await this.#time.advance(DURATION_MS - this.#time.now)
    } finally {
      // No process of this schedule may keep running during the next one.
      for (const runtime of this.#runtimes) runtime.kill()
    }
  }

  #play(step: Step): void {
    switch (step.kind) {
      case 'close':
      case 'crash':
        return this.#restart(step.replica, step.kind)
      case 'partition':
        // Each process has its partitions from its start.
        return
      case 'snapshot':
        return void (this.#snapshot = this.#server.dump())
      case 'rollback':
      case 'flush':
        return this.#loseData(step.kind === 'rollback' ? this.#snapshot : this.#empty)
      default:
        // After a loss, the job may be unknown. The checker goes by what the server has stored.
        return void this.#operator.locks.admin[step.kind](JOB).catch((error: Error) =>
          this.#trace(`operator: ${error.message}`),
        )
    }
  }

  // Replicas

  #start(replica: string): void {
    const { attempts, backoffMs } = this.#plan
    const client = this.#connect(replica)
    this.#replicas.set(replica, client)
    this.history.processes.push(client.process)
    this.#trace(`${client.process.name}: starts`)
    this.#reportLoss(client)
    const cron = `*/${PERIOD_MS / MINUTE_MS} * * * *`
    client.locks
      .job(JOB, { cron }, (context) => this.#work(replica, client, context))
      .start({ attempts, backoff: backoffMs })
  }

  #restart(replica: string, kind: 'close' | 'crash'): void {
    const client = this.#replicas.get(replica)
    if (!client) return
    const { process, locks, runtime, random } = client
    this.#replicas.delete(replica)
    process.until = this.#time.now
    const run = this.history.runs.findLast((each) => each.process === process)
    if (run) this.#end(run, kind === 'close' ? 'shutdown' : 'crash')
    // Many programs exit as soon as `close` has resolved.
    if (kind === 'close') void locks.close().then(() => runtime.kill())
    else runtime.kill()
    this.#supervisor.after(random.between(1, this.#plan.maxDownMs), () => this.#start(replica))
  }

  async #work(replica: string, client: Client, context: JobContext): Promise<void> {
    const { shutdownRate, failureRate, maxStopMs } = this.#plan
    const { process, runtime, random } = client
    const { attempt, signal } = context
    const run: Run = {
      process,
      attempt,
      scheduledAt: context.scheduledAt.getTime() - EPOCH_AT,
      // The last sighting is the start of this attempt.
      readAt: process.sightings.at(-2)?.sentAt ?? 0,
      from: this.#time.now,
      until: Infinity,
      stoppedAt: Infinity,
      ending: 'return',
    }
    this.history.runs.push(run)
    this.#trace(`${process.name}: runs attempt ${attempt} for ${run.scheduledAt}`)
    if (process.until < Infinity) this.#end(run, 'shutdown')

    const runMs = random.between(0, MAX_RUN_MS)
    if (random.chance(shutdownRate))
      runtime.after(random.between(0, runMs), () => {
        if (process.until === Infinity) this.#runOutside(() => this.#restart(replica, 'close'))
      })
    await new Promise((resolve) => {
      runtime.after(signal.aborted ? 0 : runMs, () => resolve(undefined))
      signal.addEventListener('abort', resolve)
    })
    const fails = random.chance(failureRate)
    if (signal.aborted) {
      this.#end(run, 'lease-lost')
      await sleepFor(runtime, random.between(0, maxStopMs))
    }
    this.#end(run, fails ? 'throw' : 'return')
    run.stoppedAt = this.#time.now
    if (fails) throw new Error('the job has failed')
  }

  /** Only the first ending of a run counts. */
  #end(run: Run, ending: Run['ending']): void {
    if (run.until < Infinity) return
    run.until = this.#time.now
    run.ending = ending
    this.#trace(`${run.process.name}: attempt ${run.attempt} ends with a ${ending}`)
  }

  // The server

  #loseData(remains: TableState): void {
    this.#server.load(remains)
    this.history.losses.push(this.#time.now)
    for (const client of this.#replicas.values()) this.#reportLoss(client)
  }

  /** Emits the event of the last loss, as soon as a client reaches the server. */
  #reportLoss({ process, runtime, listeners }: Client): void {
    const { lossEvent: type } = this.#plan
    const { now } = this.#time
    const lostAt = this.history.losses.at(-1)
    // A new client can tell only the age of a server.
    if (!lostAt || type === 'none' || (type === 'resync' && process.from > lostAt)) return
    const partition = process.partitions.find(({ from, until }) => from <= now && now < until)
    runtime.after((partition?.until ?? now) - now, () => {
      const ageMs = this.#time.now - lostAt
      for (const listener of listeners) listener(type === 'resync' ? { type } : { type, ageMs })
    })
  }

  #connect(replica: string): Client {
    const { steps, hasNotifications } = this.#plan
    const random = new Random(this.#seed, STREAM_ID, this.#runtimes.length)
    const name = `${replica}.${this.#runtimes.length}`
    const runtime = this.#createRuntime(name, random.integer(-MAX_SKEW_MS, MAX_SKEW_MS))
    const partitions = steps.flatMap((step) =>
      step.kind === 'partition' && step.replica === replica
        ? { from: step.at, until: step.at + step.forMs }
        : [],
    )
    const process = { name, partitions, from: this.#time.now, until: Infinity, sightings: [] }
    const drawFault = (): Fault =>
      partitions.some(({ from, until }) => from <= this.#time.now && this.#time.now < until)
        ? { lose: 'request', silent: true }
        : { requestMs: random.between(1, 10), replyMs: random.between(1, 10) }
    const view = createBackendView(this.#server)
    const network = createFaultyBackend(
      {
        ...view,
        execute: (commands) => commands.map((each) => this.#execute(process, view, each) as never),
        ...(!hasNotifications && { watch: () => () => {} }),
      },
      drawFault,
      runtime,
    )
    const listeners = new Set<(event: BackendEvent) => void>()
    const backend: Backend = {
      ...createBackendView(network),
      // A client of the kind `memory` does not poll for wake-ups.
      kind: 'simulated',
      execute: (commands) =>
        network.execute(commands).map((reply, index) => {
          void this.#recordSighting(process, commands[index]!, reply)
          return reply
        }),
      subscribe(listener) {
        listeners.add(listener)
        const unsubscribe = network.subscribe(listener)
        return () => {
          listeners.delete(listener)
          unsubscribe()
        }
      },
    }
    const warn = (message: string): void => this.#trace(`${name}: ${message.split('\n', 1)[0]}`)
    const locks = this.#library.connectWithTimeouts({}, backend, {
      runtime,
      logger: { debug() {}, warn },
    })
    return { process, locks, runtime, random, listeners }
  }

  /** Executes a command on the server, and records what it adds to the job's log. */
  async #execute(process: Process, server: Backend, command: Command): Promise<unknown> {
    const record = findRecord(command)
    const isNew = record && !this.#server.listIds().includes(record.id)
    const result = await server.execute([command])[0]
    // A tombstone refuses a wrong restoration only for a while, so that one counts too.
    if (isNew && (isHeld(result) || this.history.writes.some(({ id }) => id === record.id))) {
      const { id, type } = record
      const scheduledAt = (record.scheduledAt ?? Number.NaN) - EPOCH_AT
      this.history.writes.push({ process, id, type, scheduledAt, at: this.#time.now })
      this.#trace(`${process.name}: writes ${type} ${id}${isHeld(result) ? '' : ' in vain'}`)
    }
    const hidesTime = command.op === 'inspect' && result && !this.#plan.hasServerClock
    return hidesTime ? { ...(result as QueueSnapshot), nowMs: undefined } : result
  }

  async #recordSighting(
    process: Process,
    command: Command,
    reply: Promise<unknown>,
  ): Promise<void> {
    const sentAt = this.#time.now
    const record = findRecord(command)
    const isRead = command.op === 'inspect' && command.name === LOG_QUEUE
    if (!record && !isRead) return
    const [outcome] = await Promise.allSettled([reply])
    if (outcome.status === 'rejected' || (record && !isHeld(outcome.value))) return
    const ids = record ? [record.id] : toIds((outcome.value as QueueSnapshot | undefined)?.holders)
    process.sightings.push({ sentAt, receivedAt: this.#time.now, ids })
  }

  #createRuntime(host: string, skewMs: number): SimulatedRuntime {
    const runtime = this.#time.runtime({ host })
    runtime.shiftWallClock(Math.floor(EPOCH_AT + this.#time.now) - runtime.wallMs() + skewMs)
    this.#runtimes.push(runtime)
    return runtime
  }

  #trace(line: string): void {
    if (this.#isTraced) this.traceLines.push(`${this.#time.now.toFixed(2)} ${line}`)
  }
}

interface Server extends Backend {
  dump(): TableState
  load(state: TableState): void
  /** Returns the IDs of the records in the job's log. */
  listIds(): string[]
}

function createServer({ MemoryBackend, LockTable }: Library, clocks: SimulatedRuntime): Server {
  return new (class extends MemoryBackend {
    protected override table = new LockTable()

    dump(): TableState {
      return structuredClone(this.table.dump())
    }

    load(state: TableState): void {
      this.table = LockTable.load(structuredClone(state))
    }

    listIds(): string[] {
      return toIds(this.table.dump().queues.find(({ name }) => name === LOG_QUEUE)?.entries)
    }
  })(clocks)
}

type LogRecord = Pick<StoredRecord, 'id' | 'type'> & { readonly scheduledAt?: number }

function parseRecord(metadata: string | undefined): LogRecord {
  return (JSON.parse(metadata!) as { jobRecord: LogRecord }).jobRecord
}

/** Returns the record that a command writes to the job's log. */
function findRecord(command: Command): LogRecord | undefined {
  const isWrite = command.op === 'acquire' && command.request.name === LOG_QUEUE
  return isWrite ? parseRecord(command.request.metadata) : undefined
}

function toIds(entries: readonly { readonly metadata?: string | undefined }[] = []): string[] {
  return entries.map(({ metadata }) => parseRecord(metadata).id)
}

function isHeld(result: unknown): boolean {
  return (result as { status: string }).status === 'held'
}
