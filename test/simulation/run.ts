/**
 * Runs a plan in simulated time, and runs all checkers on the history. The same plan always
 * produces the same history.
 */
import { TOMBSTONE_TTL_MS } from '../../src/contract.ts'
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { SimulatedTime } from '../../src/testing/simulated.ts'
import type { SimulatedRuntime } from '../../src/testing/simulated.ts'
import type { CheckOptions } from '../../harness/history/checkers/index.ts'
import { check } from '../../harness/history/checkers/index.ts'
import type { Event, History, Violation } from '../../harness/history/history.ts'
import { MemoryRecorder, buildHistory } from '../../harness/history/history.ts'
import type { TokenHandover } from '../../harness/history/token-calls.ts'
import { Cluster } from './etcd/cluster.ts'
import { Coordinator } from './memory/coordinator.ts'
import { checkFlowControl } from './flow-control.ts'
import { JobLedger, RECORD_LIFETIME_MS } from './jobs.ts'
import type { Library } from './library.ts'
import type { Subscriber, World } from './wire.ts'
import { Inbox } from './wire.ts'
import type {
  FaultPlan,
  MessageFault,
  Plan,
  ProcessFault,
  ProcessPlan,
  SitePlan,
  TaskPlan,
  TokenCallPlan,
} from './plan.ts'
import { getHealedAt } from './plan.ts'
import { Random } from './random.ts'
import { DocumentSite } from './cas/site.ts'
import type { Site } from './site.ts'
import { WakeupChecker } from './wakeups.ts'
import type { Stage } from './worker.ts'
import { Worker } from './worker.ts'

/** The interval between checks for completion. */
const STEP_MS = 100

export interface Outcome {
  readonly plan: Plan
  readonly events: readonly Event[]
  /** The violated guarantees. */
  readonly violations: readonly Violation[]
  /**
   * How many times two clients both assumed that they held the lock, after a fault that broke an
   * assumption.
   */
  readonly overlaps: number
  readonly grants: number
  /**
   * Lost updates in the unguarded registers, which show that the faults have an effect. A guarded
   * register must have none.
   */
  readonly openLost: number
  readonly lines: readonly string[]
}

export async function run(
  plan: Plan,
  library: Library,
  options: { readonly trace?: boolean } = {},
): Promise<Outcome> {
  const schedule = new Schedule(plan, library, options.trace ?? false)
  await schedule.run()
  return schedule.outcome()
}

/** Far more ticks than the longest schedule takes. */
const TURNS_MAX = 2_000_000

class HotLoop extends Error {}

const hotLoop: Violation = {
  checker: 'liveness',
  text: 'something goes round and round without end',
  events: [],
}

class Schedule {
  readonly #plan: Plan
  readonly #time: SimulatedTime
  readonly #recorder: MemoryRecorder
  readonly #world: World
  readonly #site: Site
  readonly #stage: Stage
  readonly #jobs = new JobLedger(() => this.#time.now)
  readonly #workers: Worker[] = []
  /** The workers whose client is closing or closed. */
  readonly #closed = new Set<Worker>()
  readonly #lines: string[] = []
  readonly #bounds: CheckOptions
  /**
   * The number of workers that have tasks left or have not started yet, plus the tokens that are
   * being handed over. A crashed process is replaced.
   */
  #busy = 0
  #turns = 0
  #hot = false

  constructor(plan: Plan, library: Library, trace: boolean) {
    this.#plan = plan
    this.#time = new SimulatedTime(plan.seed, () => this.#settle())
    const now = (): number => this.#time.now
    this.#recorder = new MemoryRecorder(now)
    const wires = this.#time.runtime({ host: 'wires' })
    this.#world = {
      wires,
      network: plan.network,
      now,
      faultsUntilMs: plan.faultsUntilMs,
      healed: () => now() >= plan.faultsUntilMs,
      keepsOrder: plan.hasLoad ?? false,
      subscribers: new Set<Subscriber>(),
      wakeups: new WakeupChecker(plan, now),
      trace: trace ? (line) => this.#lines.push(`${now().toFixed(2)} ${line}`) : undefined,
    }
    this.#site = this.#siteOf(plan.site, library)
    const names = new Set(tasksOf(plan).flatMap((task) => task.names ?? task.name))
    const registers = new Map(
      [...names].map((name) => [
        name,
        [
          new library.Register(`${name} guarded`, true, this.#recorder),
          new library.Register(`${name} open`, false, this.#recorder),
        ] as const,
      ]),
    )
    this.#stage = {
      library,
      recorder: this.#recorder,
      now,
      leases: new Map(),
      jobs: this.#jobs,
      registers,
      wires,
      handOver: (handover, call) => this.#handOver(handover, call),
    }
    this.#bounds = boundsOf(plan, new Set([...names].map((name) => `${name} guarded`)))
  }

  async run(): Promise<void> {
    const renewed = (message: unknown): void => {
      const { kind, lockName, fencingToken, remainingMs } = message as {
        kind: string
        lockName: string
        fencingToken: bigint
        remainingMs: number
      }
      const key = `${kind}:${lockName} ${fencingToken}`
      this.#stage.leases.get(key)?.renewed(key, remainingMs)
    }
    subscribe('holdfast:renew', renewed)
    try {
      for (const each of this.#plan.processes) this.#at(each.startAtMs, () => this.#start(each, 0))
      this.#busy = this.#plan.processes.length
      for (const fault of this.#plan.faults) this.#plant(fault)
      this.#at(getHealedAt(this.#plan), () => this.#note('healed', { kind: 'healed' }))
      await this.#work()
      await this.#close()
    } catch (error) {
      if (!(error instanceof HotLoop)) throw error
      this.#hot = true
    } finally {
      unsubscribe('holdfast:renew', renewed)
      // No process of this schedule may keep running during the next one.
      for (const { runtime } of this.#workers) runtime.kill()
    }
  }

  outcome(): Outcome {
    const { events } = this.#recorder
    const objections = this.#hot ? [hotLoop] : this.#check(buildHistory(events))
    const queuedAt = this.#plan.hasLoad ? getFirstQueueTimes(events) : new Map<string, number>()
    const isExcused = (violation: Violation): boolean => excuses(this.#site, violation, queuedAt)
    return {
      plan: this.#plan,
      events,
      violations: [...objections.filter((each) => !isExcused(each)), ...this.#site.violations],
      overlaps: objections.filter((each) => OVERLAPS.has(each.checker) && isExcused(each)).length,
      grants: events.reduce((sum, { kind }) => sum + (kind === 'granted' ? 1 : 0), 0),
      openLost: [...this.#stage.registers.values()].reduce(
        (sum, [, open]) => sum + open.lostUpdates,
        0,
      ),
      lines: this.#lines,
    }
  }

  #check(history: History): Violation[] {
    const flowControl = this.#plan.hasLoad ? checkFlowControl(history, this.#plan) : []
    const wakeups = this.#world.wakeups.check(this.#recorder.events)
    return [...check(history, this.#bounds), ...flowControl, ...wakeups, ...this.#jobs.check()]
  }

  /** Runs until all tasks are done, or until the longest plausible wait has elapsed. */
  async #work(): Promise<void> {
    const healed = getHealedAt(this.#plan)
    // A process that restarts just before the last fault ends runs its bursts again.
    const burstsMs = this.#plan.processes.flatMap(({ bursts = [] }) =>
      bursts.map(({ afterMs }) => afterMs),
    )
    const limit = healed + 1.02 * Math.max(0, ...burstsMs) + this.#bounds.acquireMs + 1000
    while (this.#time.now < limit && (this.#busy > 0 || this.#time.now < healed))
      await this.#time.advance(STEP_MS)
  }

  async #close(): Promise<void> {
    // Let in-flight commands arrive first. Closing a backend drops its connections without waiting
    // for them.
    await this.#time.advance(this.#bounds.releaseMs)
    const alive = this.#workers.filter(({ inbox }) => !inbox.dead)
    for (const worker of alive) this.#closed.add(worker)
    await this.#until(Promise.all(alive.map(({ locks }) => locks.close())), 60_000)
    const longest = Math.max(
      ...tasksOf(this.#plan).map(
        ({ ttlMs, everyMs }) => ttlMs + (everyMs > 0 ? RECORD_LIFETIME_MS : 0),
      ),
      // A session's last timer is for a waiter that has been unresponsive for this long.
      ...this.#plan.processes.map(
        ({ waiterTtlMs, requestTimeoutMs }) => waiterTtlMs + requestTimeoutMs,
      ),
    )
    await this.#time.advance(1.1 * longest + 2000 + TOMBSTONE_TTL_MS)
    const subscriptions = alive.reduce(
      (sum, { name }) => sum + this.#site.subscriptions.of(name),
      0,
    )
    const entries = await this.#site.entries()
    const timers = (await this.#time.step()) ? 1 : 0
    this.#note('world', { kind: 'leaks', entries, timers, subscriptions })
    this.#note('world', { kind: 'end' })
  }

  /** Returns whether `work` settles within about `ms`. */
  async #until(work: Promise<unknown>, ms: number): Promise<boolean> {
    let settled = false
    void work.finally(() => (settled = true)).catch(() => {})
    const end = this.#time.now + ms
    while (!settled && this.#time.now < end) await this.#time.advance(STEP_MS)
    return settled
  }

  #start(plan: ProcessPlan, life: number): void {
    const runtime = this.#time.runtime({ host: plan.name, drift: plan.drift })
    const faults = this.#plan.faults.filter(
      (fault): fault is MessageFault => fault.kind === 'message' && fault.process === plan.name,
    )
    const name = life === 0 ? plan.name : `${plan.name}/${life + 1}`
    const { seed } = this.#plan
    const random = (use: number, ...more: readonly number[]): Random =>
      new Random(seed, use, plan.stream, life, ...more)
    const inbox = new Inbox(name, runtime, this.#world.now)
    const ways = this.#site.connect({
      inbox,
      runtime,
      random,
      faults: life === 0 ? faults : [],
      sendsLists: plan.sendsLists,
    })
    const worker = new Worker(this.#stage, plan, runtime, inbox, ways, random(4))
    this.#workers.push(worker)
    void worker.done.then(() => {
      this.#busy -= 1
      if (plan.exit === 'crash') this.#kill(worker)
      if (plan.exit !== 'close') return
      this.#closed.add(worker)
      return worker.locks.close()
    })
  }

  #kill({ name, runtime, inbox }: Worker): void {
    this.#note(name, { kind: 'crash' })
    runtime.kill()
    inbox.dead = true
  }

  #handOver(handover: TokenHandover, call: TokenCallPlan): void {
    this.#busy += 1
    this.#world.wires.after(call.afterMs, () => {
      this.#busy -= 1
      const running = this.#workers.filter((each) => !each.inbox.dead && !this.#closed.has(each))
      const worker = running[call.caller % running.length]
      worker?.inbox.deliver(() => worker.callWithToken(handover, call))
    })
  }

  #plant(fault: FaultPlan): void {
    if (fault.kind === 'message') return
    this.#at(fault.atMs, () => {
      this.#world.wakeups.recordFault(fault)
      if (!('process' in fault)) return this.#site.strike(fault)
      const worker = this.#workers.findLast(({ name }) => name.split('/', 1)[0] === fault.process)
      if (worker && !worker.inbox.dead) this.#strike(worker, fault)
    })
  }

  #strike(worker: Worker, fault: ProcessFault): void {
    const { name, runtime, inbox } = worker
    const now = this.#time.now
    switch (fault.kind) {
      case 'pause':
      case 'sleep': {
        const isSuspended = fault.kind === 'sleep'
        // The process is already paused, and its faults do not overlap.
        if (now < inbox.standsStillUntil) return
        const until = now + fault.forMs
        inbox.standsStillUntil = until
        this.#note(name, { kind: 'pause', until, isSuspended })
        if (isSuspended) return runtime.suspend(fault.forMs)
        runtime.pause()
        this.#at(until, () => runtime.resume())
        return
      }
      case 'jump':
        this.#note(name, { kind: 'fault', description: `wall clock jumps by ${fault.byMs}` })
        return runtime.shiftWallClock(fault.byMs)
      case 'crash': {
        this.#kill(worker)
        if (worker.idle) this.#busy += 1
        const plan = this.#plan.processes.find((each) => each.name === fault.process)!
        const life = this.#workers.filter(
          (each) => each.name.split('/', 1)[0] === fault.process,
        ).length
        this.#at(now + fault.restartAfterMs, () => this.#start(plan, life))
        return
      }
      case 'partition': {
        this.#note(name, { kind: 'fault', description: `${fault.ways} cut for ${fault.forMs}` })
        const until = Math.min(now + fault.forMs, this.#plan.faultsUntilMs)
        for (const wire of worker.wires) {
          if (fault.ways !== 'replies') wire.cutUntil.requests = until
          if (fault.ways !== 'requests') wire.cutUntil.replies = until
        }
        return
      }
    }
  }

  #siteOf(site: SitePlan, library: Library): Site {
    const random = new Random(this.#plan.seed, 5)
    const clock = (host: string, drift: number): SimulatedRuntime =>
      this.#time.runtime({ host, drift })
    switch (site.kind) {
      case 'memory':
        if (site.isDocumentStore)
          return new DocumentSite(
            site,
            library,
            clock('store', site.drift),
            this.#world,
            this.#recorder,
          )
        return new Coordinator(
          site,
          library,
          clock('coordinator', site.drift),
          this.#world,
          this.#recorder,
        )
      case 'etcd': {
        const clocks = site.members.map(({ drift }, index) => clock(`member ${index + 1}`, drift))
        return new Cluster(site, library, clocks, random, this.#world, this.#recorder)
      }
    }
  }

  /**
   * Runs everything that is runnable now. A `nextTick` callback scheduled by a microtask runs after
   * all microtasks, and the etcd backend sends only from such callbacks. For etcd, this therefore
   * takes a full event loop iteration, which is slower.
   */
  async #settle(): Promise<void> {
    this.#turns += 1
    // A busy loop takes no simulated time, so it would never end without this limit.
    if (this.#turns > TURNS_MAX) throw new HotLoop()
    if (this.#plan.site.kind === 'etcd') return new Promise(setImmediate)
    await Promise.resolve()
    await new Promise<void>((resolve) => process.nextTick(resolve))
  }

  #at(atMs: number, what: () => void): void {
    this.#world.wires.after(atMs - this.#time.now, what)
  }

  #note(process: string, note: Parameters<MemoryRecorder['record']>[1]): void {
    this.#recorder.record(process, note)
  }
}

const OVERLAPS = new Set(['exclusion', 'server-grant'])

/** Returns when each hold first reached the server's queue. */
function getFirstQueueTimes(events: readonly Event[]): Map<string, number> {
  const times = new Map<string, number>()
  for (const event of events)
    if (event.kind === 'enqueued' && event.hold !== undefined && !times.has(event.hold))
      times.set(event.hold, event.at)
  return times
}

/**
 * Whether a violation is explained by faults that the guarantees do not cover.
 *
 * @param queuedAt - When callers reached the server. One that waited in its client's own queue
 *   during a data loss knows as little about the previous holder as a new caller.
 */
function excuses(
  { excuses, fencingTokensUntil }: Site,
  { checker, events }: Violation,
  queuedAt: ReadonlyMap<string, number>,
): boolean {
  const granted = Math.max(...events.map(({ kind, at }) => (kind === 'granted' ? at : 0)))
  if (checker === 'fencing-token-order') return granted >= fencingTokensUntil
  if (!OVERLAPS.has(checker)) return false
  const asked = events.flatMap((event) => (event.kind === 'invoked' ? [event.at] : []))
  const arrived = events.flatMap((event) =>
    event.kind === 'invoked' ? (queuedAt.get(event.hold) ?? event.at) : [],
  )
  const left = Math.max(...events.map(({ kind, at }) => (kind === 'removed' ? at : 0)))
  return excuses.some(
    ({ at, until, since = -Infinity }) =>
      at <= Math.max(granted, left) && Math.min(...asked) <= until && Math.max(...arrived) >= since,
  )
}

function tasksOf({ processes }: Plan): TaskPlan[] {
  return processes.flatMap(({ lanes, bursts = [] }) => [
    ...lanes.flat(),
    ...bursts.flatMap(({ tasks }) => tasks),
  ])
}

/**
 * Computes the checkers' time bounds for fault-free operation from the plan. Clocks run up to 1%
 * slow.
 */
function boundsOf(plan: Plan, fencedRegisters: ReadonlySet<string>): CheckOptions {
  const { processes, network, allowance } = plan
  const tasks = tasksOf(plan)
  const most = (values: readonly number[]): number => Math.max(0, ...values) * 1.05
  const wayMs = 2 * (network.delayMs + network.jitterMs)
  // On etcd, an `acquire` waits for the previous command, may then need a keep-alive for its lease,
  // and finally reads the queue. On a CAS store, it may hit several write conflicts.
  const requestMs = (allowance.requestWays ?? (plan.site.kind === 'etcd' ? 4 : 2)) * wayMs
  const timeoutMs = most(processes.map(({ requestTimeoutMs }) => requestTimeoutMs))
  const ttlMs = most(tasks.map((task) => task.ttlMs))
  const workMs = tasks.reduce((sum, { holdMs, everyMs, accesses, thinkMs, tokenCalls = [] }) => {
    const detachedMs = most(tokenCalls.map((call) => call.afterMs + call.ttlMs))
    return sum + holdMs + detachedMs + everyMs + (thinkMs + 40) * accesses + 500
  }, 0)
  // With a tiny window, a release may have to wait for one command of each concurrent caller.
  const windowTurns = Math.max(
    1,
    ...processes.map(({ lanes, bursts = [], maxInFlight = Infinity }) => {
      const callers = bursts.reduce((sum, burst) => sum + burst.tasks.length, lanes.length)
      return Math.ceil(callers / maxInFlight)
    }),
  )
  return {
    fencedRegisters,
    tickMs: 1,
    afterSuspendMs: 1050,
    // Every earlier task may use its full time, and its process may crash.
    acquireMs: 2 * workMs + tasks.length * (ttlMs + 2 * timeoutMs + allowance.claimTimeoutMs),
    // If a wakeup is lost, the waiter learns of its grant at its next renewal.
    grantNoticeMs:
      most(processes.map(({ claimTimeoutMs }) => claimTimeoutMs / 3)) +
      timeoutMs +
      2 * wayMs +
      allowance.noticeMs,
    releaseMs: windowTurns * (allowance.leaveWays * wayMs + allowance.leaveMs),
    requestMs,
    elapsedMs: requestMs + allowance.noticeMs,
    renewedMs: allowance.renewedMs ?? 0,
    ...(allowance.goneMs === undefined ? {} : { removalNoticeMs: allowance.goneMs }),
  }
}
