/**
 * Generates an etcd plan from a seed. It has the single-server faults plus cluster faults: members
 * become unavailable, crash or pause, the leader changes, and all connections are reset.
 *
 * Normally rare faults are frequent here:
 *
 * - The leader changes right after a keep-alive.
 * - A leader pauses for just over a TTL, and resumes while other clients hold the lock.
 * - A watch is lost while it has an event to deliver.
 */
import { faultOf, networkOf } from '../memory/plan.ts'
import type {
  EtcdFault,
  FaultPlan,
  MessageFault,
  Network,
  Plan,
  ProcessPlan,
  TaskPlan,
} from '../plan.ts'
import { DRIFT, longer, processOf, sleeps } from '../plan.ts'
import { Random } from '../random.ts'

export interface EtcdPlan {
  readonly kind: 'etcd'
  /** The first member is the initial leader. */
  readonly members: readonly { readonly drift: number }[]
  readonly electionMs: number
  /** The interval between the leader's checks for expired leases. */
  readonly checkEveryMs: number
  /** A connection that is unresponsive for this long is considered lost. */
  readonly silenceMs: number
  /**
   * Faults that happen right after a message. Each message whose fault is `forget` causes the next
   * one.
   */
  readonly behind: readonly EtcdFault[]
  /** Keep-alives are cancelled and watches are renumbered, as by `etcd grpc-proxy`. */
  readonly isProxied?: boolean
  /** The share of watch responses that also report the deletion of a key that still exists. */
  readonly falseDeleteRate?: number
  /** The share of new readers that are directly followed by a client of etcd's own recipe. */
  readonly racingWriterRate?: number
}

/** Separates the random streams of these plans from those of other models. */
const FAMILY = 3000

/**
 * The relative frequency of each member fault.
 *
 * - `frozen`: leaders pause and little else happens, so that the consequences are visible.
 * - `cut`: replies are delayed, and a partition follows.
 */
const WEATHER = {
  kept: { election: 3, freeze: 0, restart: 1, reset: 3, away: 4, slow: 2 },
  elections: { election: 10, freeze: 0, restart: 1, reset: 1, away: 1, slow: 1 },
  frozen: { election: 0, freeze: 1, restart: 0, reset: 0, away: 0, slow: 0 },
  cut: { election: 1, freeze: 0, restart: 0, reset: 1, away: 1, slow: 0 },
  alone: { election: 2, freeze: 1, restart: 2, reset: 2, away: 2, slow: 1 },
} as const

type Weather = keyof typeof WEATHER

/** The relative frequency of each fault that does not involve members. */
const OTHERS = {
  message: 14,
  pause: 3,
  sleep: 1,
  jump: 1,
  crash: 2,
  partition: 3,
  evict: 1,
} as const

/**
 * The backend's delays before it checks a watch for missed events, and before it reopens a lost
 * watch.
 */
const VERIFIES_MS = 1500
const OPENS_MS = 1000
/** After this time, a holder's watch has caught up, so it detects a loss immediately. */
const WATCHED_MS = 25 + 100

export function etcdPlanOf(seed: number): Plan {
  const random = new Random(seed, FAMILY)
  const weather: Weather = random.weighted({ kept: 5, elections: 4, frozen: 4, cut: 3, alone: 1 })
  const long = random.chance(0.2)
  const ttlMs = random.pick([700, 1000, 1500, 2000, 3000])
  const faultsUntilMs = ttlMs * (long ? random.between(5, 9) : random.between(2, 4))
  const electionMs = random.pick([100, 200, 500])
  const isQuiet = weather === 'frozen' && random.chance(0.6)
  const network = isQuiet ? quiet(random) : { ...networkOf(random, ttlMs), doubleRate: 0 }
  const names = long && random.chance(0.5) ? ['a', 'b'] : ['a']
  const leaning = random.weighted({ mutex: 5, rw: 4, semaphore: 2 })
  const processes = Array.from(
    { length: long ? random.whole(2, 5) : random.whole(2, 3) },
    (_, index) => {
      const own = new Random(seed, FAMILY, 1, index)
      const plan = processOf(own, index + 1, { long, ttlMs, names, leaning, faultsUntilMs })
      const claimTimeoutMs = ttlMs * own.pick([0.2, 0.5, 1, 2])
      const fit = (task: TaskPlan): TaskPlan => {
        const varied = longer(own, resting(own, task))
        // A promoted waiter's lease may be as short as its waiter TTL, which must exceed its safety
        // margin.
        const marginMs = Math.min(task.marginMs, claimTimeoutMs / 3)
        return { ...(weather === 'cut' ? hasty(own, varied) : varied), marginMs }
      }
      const overrun = new Random(seed, FAMILY, 5, index)
      const lanes = plan.lanes.map((lane) =>
        lane.map((task) => overrunMaxHold(overrun, fit(task), network)),
      )
      return {
        ...plan,
        lanes,
        waiterTtlMs: claimTimeoutMs,
        claimTimeoutMs,
        requestTimeoutMs: own.pick([3000, 5000]),
      }
    },
  )
  const wide = new Random(seed, FAMILY, 2)
  const members = Array.from({ length: weather === 'alone' ? 1 : 3 }, () => ({
    drift: wide.pick([-DRIFT, DRIFT]),
  }))
  const member = (): EtcdFault =>
    memberFaultOf(wide, weather, members.length, ttlMs, electionMs, faultsUntilMs)
  const faults = isQuiet
    ? [member()]
    : [
        ...Array.from({ length: long ? wide.whole(2, 8) : wide.whole(1, 4) }, () =>
          onceOnly(faultOf(wide, OTHERS, processes, names, ttlMs, faultsUntilMs)),
        ),
        ...(weather === 'cut' ? processes.flatMap((each) => lateAndCut(wide, each, ttlMs)) : []),
        ...Array.from({ length: long ? wide.whole(1, 4) : wide.whole(0, 2) }, member),
        ...Array.from({ length: long ? wide.whole(1, 4) : wide.whole(0, 2) }, () =>
          behindOf(wide, processes),
        ),
      ]
  const behind = Array.from({ length: 4 }, member)
  const checkEveryMs = wide.pick([1, 50, 500])
  const proxy = new Random(seed, FAMILY, 3)
  const wayMs = 2 * (network.delayMs + network.jitterMs)
  return {
    seed,
    faultsUntilMs,
    site: {
      kind: 'etcd',
      members,
      electionMs,
      checkEveryMs,
      silenceMs: ttlMs * wide.between(0.3, 1.5),
      behind,
      isProxied: proxy.chance(0.2),
      falseDeleteRate: !isQuiet && proxy.chance(0.2) ? 0.3 : 0,
      racingWriterRate: proxy.chance(0.5) ? 0.3 : 0,
    },
    allowance: {
      // A leader change restarts all leases.
      healMs: 3 * electionMs + OPENS_MS + VERIFIES_MS + 1000,
      claimTimeoutMs: 1000 + checkEveryMs + electionMs + ttlMs,
      noticeMs: VERIFIES_MS + OPENS_MS,
      leaveWays: 6,
      leaveMs: 100,
      // A new watch reads its queue, a poll in flight may sleep behind an overdue holder, and the
      // claim takes a lease and writes the key.
      wakeupMs: 100 + 10 * wayMs,
      // The backend completes a renewal locally if the lease already lasts longer than requested.
      // etcd measures that in whole seconds.
      renewedMs: 1000,
      ...(isQuiet ? { goneMs: WATCHED_MS + 4 * wayMs } : {}),
    },
    network,
    processes,
    faults: [
      ...faults.filter((fault) => fault.kind !== 'jump' || !sleeps(faults, fault.process)),
      ...createForeignClients(new Random(seed, FAMILY, 4), names, ttlMs, faultsUntilMs),
    ],
  }
}

/** In a quarter of the plans, programs that use etcd's own lock recipe compete for the locks. */
function createForeignClients(
  random: Random,
  names: readonly string[],
  ttlMs: number,
  untilMs: number,
): EtcdFault[] {
  return Array.from({ length: random.chance(0.25) ? random.whole(1, 4) : 0 }, () => ({
    kind: 'foreign',
    name: random.pick(names),
    atMs: random.between(0, untilMs),
    forMs: random.between(0, 2 * ttlMs),
  }))
}

/** A connection never duplicates a message. Instead, the client retries when a reply is lost. */
function onceOnly(fault: FaultPlan): FaultPlan {
  if (fault.kind !== 'message' || (fault.does !== 'again' && fault.does !== 'astray')) return fault
  return { ...fault, does: 'lose-reply' }
}

/** Returns a lossless network with almost no latency spikes. */
function quiet(random: Random): Network {
  return {
    delayMs: random.pick([1, 2, 5]),
    jitterMs: random.pick([1, 5]),
    tailRate: 0,
    tailMs: 0,
    lossRate: 0,
    doubleRate: 0,
    silentRate: 0,
    wakeLossRate: 0,
    wakeLateRate: 0,
    wakeAstrayRate: 0,
  }
}

/** Makes some tasks idle until their lease has almost expired by the time it is reused. */
function resting(random: Random, task: TaskPlan): TaskPlan {
  if (!random.chance(0.1)) return task
  const leaseMs = Math.ceil(task.ttlMs / 1000) * 1000
  return { ...task, gapMs: leaseMs * random.between(0.6, 1.05) }
}

/**
 * Makes some tasks return shortly after the margin that follows their `maxHold`. The link is slow
 * compared with that margin, so their own release races with the one that `maxHold` has started.
 */
function overrunMaxHold(random: Random, task: TaskPlan, network: Network): TaskPlan {
  if (!random.chance(0.1)) return task
  const roundTripMs = 2 * (network.delayMs + network.jitterMs)
  const maxHoldMs = task.ttlMs * random.between(0.05, 0.3)
  const holdMs = maxHoldMs + task.marginMs + random.between(0, 2 * roundTripMs)
  return { ...task, maxHoldMs, holdMs, accesses: 0, renewsFor: 0 }
}

/** Makes some tasks cancel while their `acquire` is in flight. */
function hasty(random: Random, task: TaskPlan): TaskPlan {
  return random.chance(0.2) ? { ...task, abortAfterMs: random.between(0, 10) } : task
}

/**
 * Delays replies and `acquire` commands. A late reply matters only if no other reply follows, so
 * the connection is cut after it. A `release` may overtake its own `acquire`. The client may then
 * resend the `acquire`, two messages later.
 */
function lateAndCut(random: Random, { name: process }: ProcessPlan, ttlMs: number): FaultPlan[] {
  const late = (
    op: 'renew' | 'acquire',
    n: number,
    does: MessageFault['does'],
    ms: number,
  ): FaultPlan => {
    return { kind: 'message', process, op, n, does, ms }
  }
  const n = random.whole(1, 8)
  return [
    late('renew', random.whole(1, 6), 'late-and-cut', ttlMs * random.between(0.2, 0.8)),
    late('acquire', random.whole(1, 6), 'late-and-cut', ttlMs * random.between(0.2, 0.8)),
    late('acquire', n, 'late-request', random.between(5, 30)),
    late('acquire', n + 2, 'late-request', ttlMs * random.between(0.5, 1.5)),
    // A lease whose keep-alive was answered late may be reused just before the connection is cut.
    ...[1, 2, 3].map((index) =>
      late('renew', index, 'late-reply', ttlMs * random.between(0.3, 0.5)),
    ),
    ...[2, 4].map((index) =>
      late('acquire', index, 'late-and-cut', ttlMs * random.between(0.25, 0.3)),
    ),
  ]
}

function memberFaultOf(
  random: Random,
  weather: Weather,
  members: number,
  ttlMs: number,
  electionMs: number,
  untilMs: number,
): EtcdFault {
  const atMs = random.between(0, untilMs)
  const forMs = ttlMs * random.between(0.1, 1)
  const node = random.whole(0, members - 1)
  switch (random.weighted(WEATHER[weather])) {
    case 'election': {
      const downMs = random.chance(0.5) ? forMs : 0
      return { kind: 'election', atMs, gapMs: electionMs * random.between(1, 2), downMs }
    }
    case 'freeze': {
      // By then, most leases have expired on the paused leader's clock.
      const leaseMs = Math.ceil(ttlMs / 1000) * 1000
      return {
        kind: 'freeze',
        atMs: atMs / 3,
        forMs: leaseMs * random.between(0.9, 1.4) + electionMs,
      }
    }
    case 'restart':
      return { kind: 'restart', atMs, downMs: forMs }
    case 'reset':
      return { kind: 'reset', atMs }
    case 'away':
      return { kind: 'away', node, atMs, forMs, silent: random.chance(0.5) }
    case 'slow':
      return { kind: 'slow', node, atMs, forMs, byMs: ttlMs * random.between(0.1, 0.6) }
  }
}

/**
 * Picks a message that is executed and acknowledged, and then triggers the next fault of `behind`.
 */
function behindOf(random: Random, processes: readonly ProcessPlan[]): FaultPlan & MessageFault {
  const op = random.weighted({ renew: 6, acquire: 3, release: 3 } as const)
  return {
    kind: 'message',
    process: random.pick(processes).name,
    op,
    n: random.whole(1, 4),
    does: 'forget',
    ms: 0,
  }
}
